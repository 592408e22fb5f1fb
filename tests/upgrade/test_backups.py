"""While a host runs the last release, the commands for a cluster refuse, and those for one kind work."""

from __future__ import annotations

import os
import subprocess

import pytest

from harness.cli.shell import BARREL
from upgrade.releases import TODAY
from upgrade.running import COOKIE, Program, addresses

pytestmark = pytest.mark.timeout(600)

NAMES = [OLD, NEW] = ["old@127.0.0.1", "new@127.0.0.1"]
OPS = "ops@127.0.0.1"
KEYS = 300  # more than a page


def test_backups_during_a_rolling_upgrade(last_release, tmp_path):
    peers = addresses(NAMES)

    def start(release, name):
        options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": NAMES, "admin_nodes": [OPS]}
        return Program(release, "lockers.py", tmp_path, name, **options)

    def barrel(*words, status=0):
        environ = os.environ | {"BARREL_COOKIE": COOKIE, "XDG_DATA_HOME": str(tmp_path)}
        line = [*BARREL, *words, "--as", OPS]
        done = subprocess.run(line, cwd=tmp_path, env=environ, capture_output=True, text=True, timeout=100)
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr

    with start(TODAY, NEW) as new:
        with start(last_release, OLD) as old:
            for host in old, new:
                host.ask("ready", 2)
            old.ask("put", KEYS, "coat")
            assert old.ask("back_up", "by-old") == KEYS
            for name in NAMES:
                assert f"{OLD} runs 0.12.0" in barrel("backup", name, "cluster", status=1)
                assert f"{KEYS} states" in barrel("entities", "backup", name, "locker", name)
            for name, file in [(OLD, NEW), (NEW, OLD), (NEW, "by-old")]:
                new.ask("put", 2, "hat")
                text = barrel("entities", "restore", name, "locker", file, status=1)
                assert "skipped locker 0:" in text and "skipped locker 1:" in text and "skipped 2 keys" in text
                barrel("entities", "restore", name, "locker", file, "--overwrite")
                assert old.ask("items", KEYS) == ["coat"] * KEYS
                assert "'empty' is due in" in barrel("entities", "show", NEW, "locker", "1")
            old.terminate()
        with start(TODAY, OLD) as upgraded:
            upgraded.ask("ready", 2)
            assert f"read {KEYS} states of locker" in barrel("backup", NEW, "cluster")
            upgraded.terminate()
        with start(last_release, OLD) as old:
            old.ask("ready", 2)
            assert f"{OLD} runs 0.12.0" in barrel("restore", NEW, "cluster", status=1)
