"""Keys that expire beside a node of the last release, and the objects and payloads that 0.13.0 has stored."""

from __future__ import annotations

import json
import zipfile

import pytest

from harness.waiting import block_until
from upgrade.releases import TODAY, V0_13_0, built
from upgrade.running import OPS, Program, addresses, barrel

NAMES = [OLD, NEW] = ["old@127.0.0.1", "new@127.0.0.1"]
ANN = {"name": "ann", "roles": ["admin"]}


@pytest.fixture
def start(tmp_path):
    peers = addresses(NAMES)

    def start(release, name, contacts=()):
        options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": contacts, "admin_nodes": [OPS]}
        return Program(release, "sessions.py", tmp_path, name, **options)

    return start


def test_no_expired_key_returns_from_a_node_of_the_last_release_without_ttl_ms(last_release, start):
    with start(last_release, OLD) as old, start(TODAY, NEW, [OLD]) as new:
        old.ask("open_sessions", False)
        new.ask("open_sessions", True)
        old.ask("log_in", "ann")
        new.ask("log_in", "bob")
        new.ask("has_sessions", [])
        assert new.ask("compare_sessions") == []
        assert old.ask("compare_sessions") == ["ann", "bob"]
        assert ["ttl_ms=None here" in line for line in old.complaints()] == [True]
        assert ["ttl_ms=3000 here" in line for line in new.complaints()] == [True]


def test_objects_that_are_not_frozen_open_whole(old_files, start, tmp_path):
    def write():
        with start(built(V0_13_0), OLD) as old:
            old.ask("add_user", "ann")
            barrel(built(V0_13_0), tmp_path, "backup", OLD, "archive")

    old_files("unfrozen-objects", write)
    with zipfile.ZipFile(tmp_path / "archive") as archive:
        assert json.loads(archive.read("barrel_p2p.json"))["version"] == 1
    with start(TODAY, NEW) as new:
        barrel(TODAY, tmp_path, "restore", NEW, "archive")
        assert new.ask("user", "ann") == [ANN, False]
        assert "@dataclass(frozen=True)" in new.ask("add_user", "bob")
    with start(TODAY, OLD) as upgraded:
        assert upgraded.ask("user", "ann") == [ANN, False]
    (tmp_path / "frozen").touch()
    with start(TODAY, OLD) as upgraded:
        assert upgraded.ask("user", "ann") == [ANN, True]


def test_objects_that_the_last_release_sends_arrive_whole(last_release, start, tmp_path):
    (tmp_path / "frozen").touch()
    with start(last_release, OLD) as old, start(TODAY, NEW, [OLD]) as new:
        old.ask("add_user", "ann")
        assert new.ask("user", "ann") == [ANN, True]


def test_payloads_with_a_renamed_field_stay_stored_and_then_open_whole(old_files, start, tmp_path):
    def write():
        with start(built(V0_13_0), OLD) as old:
            old.ask("plan_charges")
            old.kill()

    old_files("renamed-payloads", write)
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
