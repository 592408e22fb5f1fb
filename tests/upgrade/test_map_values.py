"""Keys that expire beside a node of 0.13.0, and the objects and payloads that it has stored."""

from __future__ import annotations

import json
import os
import subprocess
import zipfile

import pytest

from harness.cli.shell import BARREL
from harness.waiting import block_until
from upgrade.releases import TODAY, V0_13_0, built
from upgrade.running import COOKIE, Program, addresses

NAMES = [OLD, NEW] = ["old@127.0.0.1", "new@127.0.0.1"]
OPS = "ops@127.0.0.1"
ANN = {"name": "ann", "roles": ["admin"]}


@pytest.fixture
def before():
    return built(V0_13_0)


@pytest.fixture
def start(tmp_path):
    peers = addresses(NAMES)

    def start(release, name, contacts=()):
        options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": contacts, "admin_nodes": [OPS]}
        return Program(release, "sessions.py", tmp_path, name, **options)

    return start


def test_the_last_release_keeps_expired_keys_and_none_returns_from_there(last_release, start):
    with start(last_release, OLD) as old, start(TODAY, NEW, [OLD]) as new:
        old.ask("open_sessions", False)
        new.ask("open_sessions", True)
        old.ask("log_in", "ann")
        new.ask("log_in", "bob")
        new.ask("has_sessions", [])
        assert new.ask("compare_sessions") == []
        assert old.ask("compare_sessions") == ["ann", "bob"]
        assert not old.complaints()
        assert ["ttl_ms=3000 here" in line for line in new.complaints()] == [True]


def test_objects_that_are_not_frozen_open_whole(before, start, tmp_path):
    def barrel(command, *words):
        environ = os.environ | {"BARREL_COOKIE": COOKIE, "XDG_DATA_HOME": str(tmp_path)}
        done = subprocess.run([*command, *words, "--as", OPS], cwd=tmp_path, env=environ, capture_output=True)
        assert done.returncode == 0, done.stderr

    with start(before, OLD) as old:
        old.ask("add_user", "ann")
        barrel([before.python.with_name("barrel")], "backup", OLD, "archive")
    with zipfile.ZipFile(tmp_path / "archive") as archive:
        assert json.loads(archive.read("barrel_p2p.json"))["version"] == 1
    with start(TODAY, NEW) as new:
        barrel(BARREL, "restore", NEW, "archive")
        assert new.ask("user", "ann") == [ANN, False]
        assert "@dataclass(frozen=True)" in new.ask("add_user", "bob")
    with start(TODAY, OLD) as upgraded:
        assert upgraded.ask("user", "ann") == [ANN, False]
    (tmp_path / "frozen").touch()
    with start(TODAY, OLD) as upgraded:
        assert upgraded.ask("user", "ann") == [ANN, True]


def test_objects_that_the_last_release_sends_arrive_whole(last_release, start):
    with start(last_release, OLD) as old, start(TODAY, NEW, [OLD]) as new:
        old.ask("add_user", "ann")
        assert new.ask("user", "ann") == [ANN, False]


def test_payloads_with_a_renamed_field_stay_stored_and_then_open_whole(before, start, tmp_path):
    with start(before, OLD) as old:
        old.ask("plan_charges")
        old.kill()
    (tmp_path / "renamed").touch()
    with start(TODAY, OLD) as upgraded:
        upgraded.ask("run_charges")

        def has_refused_both():
            complaints = upgraded.log.read_text().split("annotate the payload as `Charge | dict`")[:-1]
            return all(any(name in text for text in complaints) for name in ("'ann'", "'bob'"))

        block_until(has_refused_both, 60)
        assert upgraded.ask("charged", 0) == []
    (tmp_path / "converts").touch()
    with start(TODAY, OLD) as upgraded:
        upgraded.ask("run_charges")
        assert upgraded.ask("charged", 2) == [500, 700]
