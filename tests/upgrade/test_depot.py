"""What 0.13.0 and 0.14.0 began to store opens whole, from a data directory and from the backup of a cluster."""

from __future__ import annotations

import os

import pytest

from upgrade.releases import TODAY, V0_13_0, V0_14_0, built, since
from upgrade.running import OPS, Program, barrel

pytestmark = pytest.mark.timeout(600)
since_0_13_0 = pytest.mark.parametrize("commit", since(V0_13_0))

DEPOT = "depot@127.0.0.1"
SCANS = 300  # Most of their replies are in pages.


def start(release, directory):
    directory.mkdir(exist_ok=True)
    return Program(release, "depot.py", directory, DEPOT, auto_init=False, admin_nodes=[OPS], listen_port=0)


def fill(depot):
    assert depot.ask("init")
    depot.ask("fill")
    depot.ask("scan", SCANS)
    depot.ask("attempts", 2)


def check(depot):
    assert depot.ask("items") == ["green", "black"]
    assert depot.ask("scan", SCANS + 1) == list(range(1, SCANS + 2))


@since_0_13_0
def test_a_data_directory_opens_and_its_backup_is_restored(commit, tmp_path, old_files):
    old, new, file = tmp_path / "old", tmp_path / "new", tmp_path / "depot.backup"

    def write():
        with start(built(commit), old) as depot:
            fill(depot)
            barrel(built(commit), old, "backup", DEPOT, file)
            depot.terminate()

    old_files(f"depot-{commit}", write)
    with start(TODAY, old) as depot:
        assert not depot.ask("init")
        check(depot)
        assert all(numbers[0] > 2 for numbers in depot.ask("attempts", 1).values())
    with start(TODAY, new) as depot:
        assert depot.ask("init")
        barrel(TODAY, new, "restore", DEPOT, file)
        check(depot)
        assert depot.ask("attempts", 1)["entity"][0] > 2


@pytest.mark.parametrize("commit", since(V0_14_0))
def test_a_backup_has_the_age_of_its_keys_and_a_deleted_map_is_not_missed(commit, tmp_path, old_files, monkeypatch):
    old, file = tmp_path / "old", tmp_path / "depot.backup"

    def write():
        with start(built(commit), old) as depot:
            fill(depot)
            depot.ask("visit", "ann")
            barrel(built(commit), old, "backup", DEPOT, file)
            depot.ask("delete_crates")
            depot.terminate()

    def restored_visits(directory):
        with start(TODAY, directory) as depot:
            depot.ask("init")
            depot.ask("visit")
            barrel(TODAY, directory, "restore", DEPOT, file)
            assert depot.ask("items") == ["green", "black"]
            return depot.ask("visit")

    old_files(f"visits-{commit}", write)
    assert restored_visits(tmp_path / "at once") == ["ann"]
    with monkeypatch.context() as patch:
        patch.setenv("TEST_CLOCK_BEHIND_S", str(float(os.environ["TEST_CLOCK_BEHIND_S"]) - 7200))
        assert restored_visits(tmp_path / "two hours later") == []
    with start(TODAY, old) as depot:
        assert depot.ask("visit") == ["ann"]
        barrel(TODAY, old, "backup", DEPOT, file)  # It would refuse to replace a backup with one that lacks a map.
