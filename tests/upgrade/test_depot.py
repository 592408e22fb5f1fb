"""What 0.13.0 began to store opens whole, from a data directory and from the backup of a cluster."""

from __future__ import annotations

import pytest

from upgrade.releases import TODAY, V0_13_0, between, built
from upgrade.running import OPS, Program, barrel

pytestmark = pytest.mark.timeout(600)
since_0_13_0 = pytest.mark.parametrize("commit", between(V0_13_0))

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
def test_a_data_directory_opens(commit, tmp_path):
    with start(built(commit), tmp_path) as depot:
        fill(depot)
        depot.terminate()
    with start(TODAY, tmp_path) as depot:
        assert not depot.ask("init")
        check(depot)
        assert all(numbers[0] > 2 for numbers in depot.ask("attempts", 1).values())


@since_0_13_0
def test_the_backup_of_a_cluster_is_restored(commit, tmp_path):
    old, new, file = tmp_path / "old", tmp_path / "new", tmp_path / "depot.backup"
    with start(built(commit), old) as depot:
        fill(depot)
        barrel(built(commit), old, "backup", DEPOT, file)
    with start(TODAY, new) as depot:
        assert depot.ask("init")
        barrel(TODAY, new, "restore", DEPOT, file)
        check(depot)
        assert depot.ask("attempts", 1)["entity"][0] > 2
