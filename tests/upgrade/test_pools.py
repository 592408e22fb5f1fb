"""A pool has instances on the last release, and the last release calls servers of a pool."""

import pytest

from upgrade.releases import TODAY
from upgrade.running import Program, addresses

NAMES = ["old@127.0.0.1", "new@127.0.0.1"]


@pytest.fixture
def programs(tmp_path, last_release):
    peers = addresses(NAMES)

    def start(release, name):
        return Program(
            release, "fleet.py", tmp_path, name, listen_port=peers[name][1], peers=peers, contact_nodes=NAMES[:1]
        )

    with start(last_release, NAMES[0]) as old, start(TODAY, NAMES[1]) as new:
        yield old, new


def test_an_old_instance_returns_after_a_probe(programs):
    old, new = programs
    old.ask("offer", "registry")
    new.ask("reaches", old.name)
    new.ask("time_out")
    new.ask("offer", "pool")
    new.ask("reaches", new.name)
    new.ask("reaches", old.name)
    assert not [line for line in old.complaints() if line.startswith("ERROR")]


def test_an_old_caller_gets_the_exception_of_a_server_that_goes_on(programs):
    old, new = programs
    new.ask("offer", "pool")
    assert "ValueError" in old.ask("call", "registry", "no number")
    assert old.ask("call", "registry", 0) == new.name


def test_limits_and_cancellation_work_for_an_old_caller(programs):
    old, new = programs
    new.ask("offer_limited")
    assert old.ask("leave_hung_calls") == 1


def test_calls_that_wait_are_answered_in_a_mixed_pool(programs):
    for program in programs:
        program.ask("offer", "pool")
    for program in programs:
        assert program.ask("rush") == sorted(NAMES)
    assert not [line for program in programs for line in program.complaints() if line.startswith("ERROR")]


def test_an_old_instance_runs_typed_casts(programs):
    old, new = programs
    old.ask("offer_tally")
    assert new.ask("cast_to_tally") == 7
    assert not [line for program in programs for line in program.complaints() if line.startswith("ERROR")]


def test_keywords_and_rpc_have_the_forms_that_the_peer_knows(programs):
    for server, caller in programs, programs[::-1]:
        server.ask("offer_by_name")
        assert caller.ask("use_keywords_and_rpc", server.name) == [3, 2]
        assert not [line for line in server.complaints() if "control message" in line]


def test_an_idempotent_call_survives_an_old_instance(programs):
    old, new = programs
    for program in programs:
        program.ask("offer_tally")
    assert new.ask("outlive", old.name) == [new.name, new.name]
    old.kill()
