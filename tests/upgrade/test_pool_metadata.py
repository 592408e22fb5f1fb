"""A node of the last release is an instance that callers choose by its metadata, and calls such instances."""

import signal

import pytest

from upgrade.releases import TODAY
from upgrade.running import Program, addresses

OLD, NEW = NAMES = ["old@127.0.0.1", "new@127.0.0.1"]


@pytest.fixture
def programs(tmp_path, last_release):
    peers = addresses(NAMES)

    def start(release, name):
        options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": [OLD], "lease_ms": 600_000}
        return Program(release, "zones.py", tmp_path, name, net_ticktime_ms=600_000, **options)

    with start(last_release, OLD) as old, start(TODAY, NEW) as new:
        old.ask("offer_and_update", {"zone": "old"})
        new.ask("offer_with", {"zone": "new"})
        assert old.ask("zones", 2) == new.ask("zones", 2) == ["new", "old"]
        yield old, new


def test_each_release_calls_the_instances_of_both(programs):
    old, new = programs
    assert old.ask("ask", 4, 0.2, {}) == [NEW, NEW, OLD, OLD]
    assert new.ask("ask", 6, 0.05, {"where": {"zone": "old"}}) == [OLD] * 6
    assert new.ask("ask", 3, 0.2, {"prefer": {"zone": "old"}}) == [NEW, OLD, OLD]
    assert "{'zone': 'new'}, {'zone': 'old'}" in new.ask("ask", 1, 0, {"where": {"zone": "other"}})
    assert not [line for program in programs for line in program.complaints() if line.startswith("ERROR")]


def test_a_set_finds_an_old_instance(programs):
    _, new = programs
    assert new.ask("ask_any", ["old", "other"]) == [OLD]


def test_an_old_caller_gets_an_error_in_place_of_nan(programs):
    old, new = programs
    assert new.ask("loss", "new") == "nan"
    assert "float nan has no Erlang form" in old.ask("loss", "new")
    assert old.ask("ask", 1, 0, {"where": {"zone": "new"}}) == [NEW]


def test_a_hedged_call_leaves_a_frozen_old_instance(programs):
    old, new = programs
    old.signal(signal.SIGSTOP)
    assert new.ask("ask", 1, 0, {"prefer": {"zone": "old"}}) == [NEW]
