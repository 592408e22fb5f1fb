"""Each rule of the arbiter on its own. ``property/test_connecting.py`` has random sequences of events."""

from __future__ import annotations

import pytest

from barrel_p2p.distribution.connect.arbiter import MAX_DIALS, Arbiter
from barrel_p2p.distribution.connect.arbiter_events import (
    AcceptFailed,
    AcceptUp,
    Action,
    AskAlive,
    ChannelLost,
    Close,
    Dial,
    DialFailed,
    DialNamed,
    DialUp,
    DialYielded,
    Down,
    Drop,
    Event,
    GiveUp,
    LetIn,
    PeerNamed,
    Probe,
    Probed,
    Stopped,
    TurnAway,
    Up,
    Wanted,
    Yield,
)
from barrel_p2p.errors import NotConnected
from barrel_p2p.support.machine import StartTimer, StopTimer, TimerFired
from barrel_p2p.term.types import Atom

A, B, C = Atom("a@host"), Atom("b@host"), Atom("c@host")
FAILED = NotConnected("no answer")


class Table:
    """The arbiter of node b."""

    def __init__(self, *, asks: bool = False, max_wanted: int = 2) -> None:
        self.machine = Arbiter(B, yield_timeout=7.0, max_incoming=2, max_wanted=max_wanted, asks=asks)

    def __call__(self, event: Event) -> list[Action]:
        return self.machine.handle(event, now=100.0)

    def number(self) -> int:
        return self.machine.new_number()

    def dial(self, name: Atom, *, named: bool = False) -> int:
        actions = self(Wanted(name))
        assert isinstance(actions[-1], Dial)
        if named:
            self(DialNamed(name, actions[-1].number))
        return actions[-1].number


def kinds(actions: list[Action]) -> list[type]:
    return [type(action) for action in actions]


@pytest.fixture
def table() -> Table:
    return Table()


def test_a_dial_that_is_not_named_yet_makes_way_for_either_name() -> None:
    for peer in (A, C):
        table = Table()
        dial = table.dial(peer)
        accept = table.number()
        drop, let_in = table(PeerNamed(peer, accept, 1))
        assert isinstance(drop, Drop) and drop.number == dial
        assert let_in == LetIn(accept, simultaneous=False)
        assert table(AcceptUp(peer, accept)) == [Up(peer, accept)]


def test_of_two_named_dials_that_of_the_greater_name_goes_on(table: Table) -> None:
    table.dial(A, named=True)
    accept = table.number()
    assert table(PeerNamed(A, accept, 1)) == [Yield(accept)]

    table.dial(C, named=True)
    accept = table.number()
    assert table(PeerNamed(C, accept, 1))[1:] == [LetIn(accept, simultaneous=True)]


def test_who_yielded_for_a_dial_that_fails_dials_again(table: Table) -> None:
    dial = table.dial(A, named=True)
    table(PeerNamed(A, table.number(), 1))
    (again,) = table(DialFailed(A, dial, FAILED))
    assert isinstance(again, Dial) and again.number != dial
    assert table(DialFailed(A, again.number, FAILED)) == [GiveUp(A, FAILED)], "this time nobody waits for us"
    assert table.machine.names == []


def test_a_second_dial_starts_without_a_name(table: Table) -> None:
    dial = table.dial(A, named=True)
    table(PeerNamed(A, table.number(), 1))
    table(DialFailed(A, dial, FAILED))
    accept = table.number()
    assert table(PeerNamed(A, accept, 1))[-1] == LetIn(accept, simultaneous=False)


def test_a_yielded_dial_waits_and_the_number_of_dials_is_bounded(table: Table) -> None:
    dial = table.dial(C, named=True)
    for _ in range(MAX_DIALS - 1):
        assert table(DialYielded(C, dial)) == [StartTimer(C, 107.0)]
        (again,) = table(TimerFired(C))
        assert isinstance(again, Dial)
        dial = again.number
    table(DialYielded(C, dial))
    assert kinds(table(TimerFired(C))) == [GiveUp]
    assert table.machine.names == []


def test_the_peers_own_connection_ends_the_wait(table: Table) -> None:
    table(DialYielded(C, table.dial(C, named=True)))
    accept = table.number()
    assert table(PeerNamed(C, accept, 1)) == [StopTimer(C), LetIn(accept)]
    assert table(TimerFired(C)) == []


def test_a_queue_waits_for_the_peers_attempt_and_dials_when_it_fails(table: Table) -> None:
    accept = table.number()
    table(PeerNamed(A, accept, 1))
    assert table(Wanted(A)) == []
    assert kinds(table(AcceptFailed(A, accept))) == [Dial]


def test_of_two_attempts_of_a_peer_the_younger_counts(table: Table) -> None:
    old, young, middle = table.number(), table.number(), 0
    middle, young = young, table.number()
    table(PeerNamed(A, middle, 1))
    assert table(PeerNamed(A, old, 1)) == [Yield(old)]
    drop, let_in = table(PeerNamed(A, young, 1))
    assert isinstance(drop, Drop) and drop.number == middle and let_in == LetIn(young)
    closed = table(AcceptUp(A, middle))
    assert kinds(closed) == [Close], "too late"


def test_an_attempt_from_before_the_channel_is_late_one_from_after_replaces_it(table: Table) -> None:
    dial = table.dial(A, named=True)
    late = table.number()
    assert table(DialUp(A, dial, 1)) == [Up(A, dial)]
    assert table(PeerNamed(A, late, 1)) == [Yield(late)]
    young = table.number()
    assert table(PeerNamed(A, young, 1)) == [LetIn(young)]
    close, down, up = table(AcceptUp(A, young))
    assert isinstance(close, Close) and close.number == dial and isinstance(down, Down)
    assert up == Up(A, young)


def test_who_claims_a_connected_name_and_does_not_prove_the_cookie_leaves_the_channel_as_it_was(table: Table) -> None:
    dial = table.dial(A, named=True)
    table(DialUp(A, dial, 1))
    stranger = table.number()
    assert table(PeerNamed(A, stranger, 1)) == [LetIn(stranger)]
    assert table(AcceptFailed(A, stranger)) == []
    stranger = table.number()
    assert table(PeerNamed(A, stranger, 2)) == [Probe(A, dial)]
    assert table(Probed(A, dial, False)) == [LetIn(stranger)], "a channel that was silent for a moment"
    assert table(AcceptFailed(A, stranger)) == []
    assert table(Wanted(A)) == [], "there is a channel"
    lost = table(ChannelLost(A, dial, "reset", "net_tick_timeout"))
    assert lost == [Down(A, "reset", "net_tick_timeout")]


def test_a_probe_that_is_answered_late_does_not_disturb_who_was_let_in_meanwhile(table: Table) -> None:
    dial = table.dial(A, named=True)
    table(DialUp(A, dial, 1))
    other, same = table.number(), table.number()
    table(PeerNamed(A, other, 2))
    drop, let_in = table(PeerNamed(A, same, 1))
    assert isinstance(drop, Drop) and drop.number == other and let_in == LetIn(same)
    for alive in (True, False):
        assert table(Probed(A, dial, alive)) == []
    assert table(ChannelLost(A, dial, "reset")) == [Down(A, "reset")], "it is let in already"
    assert table(AcceptUp(A, same)) == [Up(A, same)]


def test_another_creation_is_let_in_when_the_channel_is_silent() -> None:
    for alive in (True, False):
        table = Table()
        dial = table.dial(A, named=True)
        table(DialUp(A, dial, 1))
        first, second = table.number(), table.number()
        assert table(PeerNamed(A, first, 2)) == [Probe(A, dial)]
        assert kinds(table(PeerNamed(A, second, 2))) == [Drop], "one probe at once"
        actions = table(Probed(A, dial, alive))
        assert kinds(actions) == ([TurnAway] if alive else [LetIn])
        assert kinds(table(AcceptUp(A, second))) == ([Close] if alive else [Close, Down, Up])


def test_the_end_of_the_channel_is_as_good_as_a_probe(table: Table) -> None:
    dial = table.dial(A, named=True)
    table(DialUp(A, dial, 1))
    accept = table.number()
    table(PeerNamed(A, accept, 2))
    assert table(ChannelLost(A, dial, "reset")) == [Down(A, "reset"), LetIn(accept)]
    assert table(Probed(A, dial, True)) == []


def test_over_tcp_a_connected_name_is_asked_and_replaced_only_when_it_comes_up() -> None:
    for creation in (1, 2):
        table = Table(asks=True)
        dial = table.dial(A, named=True)
        late = table.number()
        table(DialUp(A, dial, 1))
        thief, young = table.number(), table.number()
        assert table(PeerNamed(A, thief, creation)) == [AskAlive(thief)]
        assert table(AcceptFailed(A, thief)) == [], "the channel stays"
        assert table(PeerNamed(A, late, 1)) == [Yield(late)], "left over from when both dialled"
        assert table(PeerNamed(A, young, creation)) == [AskAlive(young)]
        close, down, up = table(AcceptUp(A, young))
        assert isinstance(close, Close) and close.number == dial and isinstance(down, Down)
        assert up == Up(A, young)


def test_who_was_asked_goes_on_when_the_channel_ends() -> None:
    table = Table(asks=True)
    dial = table.dial(A, named=True)
    table(DialUp(A, dial, 1))
    accept = table.number()
    table(PeerNamed(A, accept, 1))
    assert table(ChannelLost(A, dial, "reset")) == [Down(A, "reset")]
    assert table(Wanted(A)) == [], "no dial beside it"
    assert table(AcceptUp(A, accept)) == [Up(A, accept)]


def test_nobody_takes_our_own_name(table: Table) -> None:
    assert kinds(table(PeerNamed(B, table.number(), 1))) == [TurnAway]


def test_bounds(table: Table) -> None:
    for name in (A, C):
        assert kinds(table(PeerNamed(name, table.number(), 1))) == [LetIn]
    assert kinds(table(PeerNamed(Atom("d@host"), table.number(), 1))) == [Drop]
    for name in (Atom("e@host"), Atom("f@host")):
        table.dial(name)
    assert kinds(table(Wanted(Atom("g@host")))) == [GiveUp]
    assert len(table.machine.names) == 4


def test_no_cause_keeps_the_others_from_connecting() -> None:
    table = Table(max_wanted=6)
    crowd = [Atom(f"x{number}@host") for number in range(6)]
    for name in crowd:
        assert kinds(table(Wanted(name, "server"))) == [Dial]
    assert kinds(table(Wanted(Atom("x6@host"), "server"))) == [GiveUp], "it has all places already"
    for name, given_up in zip((A, C, Atom("d@host")), crowd, strict=False):
        drop, give_up, dial = table(Wanted(name, "user"))
        assert isinstance(drop, Drop) and isinstance(dial, Dial) and dial.name == name
        assert isinstance(give_up, GiveUp) and give_up.name == given_up
        assert "6 for" not in str(give_up.error) and "server" in str(give_up.error)
    assert kinds(table(Wanted(Atom("e@host"), "user"))) == [GiveUp], "both have their share"


def test_after_the_stop_nothing_comes_up(table: Table) -> None:
    dial = table.dial(A)
    table(PeerNamed(C, table.number(), 1))
    assert kinds(table(Stopped())) == [Drop, GiveUp, Drop]
    assert table.machine.names == []
    assert kinds(table(Wanted(A))) == [GiveUp]
    assert kinds(table(PeerNamed(A, table.number(), 1))) == [Drop]
    assert kinds(table(DialUp(A, dial, 1))) == [Close]
    assert table.machine.names == []
