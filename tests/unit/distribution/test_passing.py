"""Which signals may pass those that wait."""

from types import SimpleNamespace

import pytest

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.control import Op, reg_send
from barrel_p2p.distribution.passing import Passing
from barrel_p2p.term.types import Atom, Pid

NOBODY, ANN, BOB = (Pid(Atom("here@host"), number, 0, 1) for number in range(3))
SINK, OTHER = (Pid(Atom("there@host"), number, 0, 1) for number in range(2))
REF = "a reference"


def behind(control, process=None):
    passing = Passing(NOBODY, after=10)
    passing.waits(process, control, 100)
    return passing


def signals_of(pid):
    return [
        (Op.SEND_SENDER, pid, OTHER),
        reg_send(pid, Atom("orders")),
        (Op.ALIAS_SEND, pid, REF),
        (Op.CALL, pid, OTHER, REF),
        (Op.ANSWER, REF),
        (Op.LINK, pid, OTHER),
        (Op.UNLINK_ID, 1, pid, OTHER),
        (Op.UNLINK_ID_ACK, 1, pid, OTHER),
        (Op.MONITOR_P, pid, OTHER, REF),
        (Op.DEMONITOR_P, pid, OTHER, REF),
        (Op.PAYLOAD_EXIT, pid, OTHER),
        (Op.PAYLOAD_EXIT2, pid, OTHER),
        (Op.PAYLOAD_MONITOR_P_EXIT, pid, OTHER, REF),
        (Op.SPAWN_REQUEST, REF, pid, NOBODY, (Atom("m"), Atom("f"), 0), []),
        (Op.SPAWN_REPLY, REF, OTHER, 0, pid),
    ]


def process(pid, name=None):
    return SimpleNamespace(pid=pid, name=name)


def test_no_signal_passes_one_of_its_sender():
    for first in signals_of(ANN):
        passing = behind(first, process(ANN))
        assert not any(passing.allows(process(ANN), later) for later in signals_of(ANN)), first


def test_all_signals_of_others_pass_a_message():
    passing = behind((Op.SEND_SENDER, ANN, SINK))
    assert all(passing.allows(process(BOB), later) for later in signals_of(BOB))
    assert passing.allows(process(BOB), (Op.SEND_SENDER, BOB, SINK))
    assert passing.allows(None, (Op.CALL, NOBODY, SINK, REF))


@pytest.mark.parametrize(
    ("first", "later"),
    [
        ((Op.SEND_SENDER, NOBODY, SINK), (Op.CALL, BOB, SINK, REF)),
        ((Op.SEND_SENDER, NOBODY, SINK), (Op.SPAWN_REQUEST, REF, BOB, NOBODY, (Atom("m"), Atom("f"), 0), [])),
        ((Op.SEND_SENDER, ANN, SINK), (Op.SEND_SENDER, NOBODY, SINK)),
        ((Op.SEND_SENDER, ANN, SINK), (Op.PAYLOAD_EXIT, BOB, SINK)),
        ((Op.ALIAS_SEND, ANN, REF), (Op.PAYLOAD_MONITOR_P_EXIT, BOB, SINK, REF)),
        ((Op.SEND_SENDER, ANN, SINK), (Op.PAYLOAD_MONITOR_P_EXIT, Atom("name of ann"), OTHER, REF)),
        ((Op.SEND_SENDER, ANN, SINK), (Op.MONITOR_P_EXIT, ANN, OTHER, REF, Atom("noproc"))),
        ((Op.SEND_SENDER, ANN, SINK), (Op.CALL, BOB, Atom("net_kernel"), REF)),
    ],
)
def test_a_signal_that_may_depend_on_another_sender_waits(first, later):
    assert not behind(first).allows(None, later)


def test_the_answer_to_a_ping_waits():
    assert not behind((Op.SEND_SENDER, ANN, SINK)).allows(process(BOB, Atom("net_kernel")), (Op.ANSWER, REF))


def test_a_sender_passes_again_once_its_signals_are_through():
    passing = behind((Op.SEND_SENDER, ANN, SINK))
    passing.waits(None, (Op.SEND_SENDER, BOB, SINK), 200)
    passing.forget(150)
    assert passing.allows(None, (Op.SEND_SENDER, ANN, SINK)) and passing.after == 100
    assert not passing.allows(None, (Op.SEND_SENDER, BOB, SINK))


@pytest.mark.parametrize("sender", [ANN, NOBODY])
def test_a_call_passes_only_the_calls_of_its_sender_to_other_servers(sender):
    def call_of(server):
        return (Op.CALL, sender, server, REF)

    store, cache, rpc = Atom("store"), Atom("cache"), Atom(Feature.RPC_CALLS.value)
    for first, later in [(SINK, OTHER), (store, cache)]:
        assert behind(call_of(first)).allows(None, call_of(later))
        assert behind((Op.DEMONITOR_P, sender, first, REF)).allows(None, call_of(later))
    for first, later in [(SINK, SINK), (store, store), (SINK, store), (store, SINK), (store, rpc), (rpc, store)]:
        assert not behind(call_of(first)).allows(None, call_of(later))
    assert not behind((Op.SEND_SENDER, sender, SINK)).allows(None, call_of(OTHER))
    assert not behind(call_of(SINK)).allows(None, (Op.SEND_SENDER, sender, OTHER))
