"""A cluster that has a host of each release is backed up by the commands of both, and restored."""

from __future__ import annotations

import pytest

from upgrade.releases import TODAY
from upgrade.running import OPS, Program, addresses, barrel

pytestmark = pytest.mark.timeout(600)

NAMES = [OLD, NEW] = ["old@127.0.0.1", "new@127.0.0.1"]
KEYS = 300  # more than a page


def test_backups_during_a_rolling_upgrade(last_release, tmp_path):
    peers = addresses(NAMES)

    def start(release, name):
        options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": NAMES, "admin_nodes": [OPS]}
        return Program(release, "lockers.py", tmp_path, name, **options)

    with start(TODAY, NEW) as new, start(last_release, OLD) as old:
        for host in old, new:
            host.ask("ready", 2)
        old.ask("put", KEYS, "coat")
        for writer, name in (TODAY, OLD), (last_release, NEW):
            for group, kind in ((), ()), (("entities",), ("locker",)):
                file = f"{name}-{len(group)}.backup"
                assert f"{KEYS} states" in barrel(writer, tmp_path, *group, "backup", name, *kind, file)
                new.ask("put", 2, "hat")
                restore = (TODAY, tmp_path, *group, "restore", name, *kind, file)
                text = barrel(*restore, status=1)
                assert "skipped locker 0:" in text and "skipped locker 1:" in text and "skipped 2 keys" in text
                barrel(*restore, "--overwrite")
                assert old.ask("items", KEYS) == ["coat"] * KEYS
                assert "'empty' is due in" in barrel(TODAY, tmp_path, "entities", "show", NEW, "locker", "1")
