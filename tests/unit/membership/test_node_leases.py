"""Leases over a line of neighbours that tell each other their news: who counts as alive, and after what."""

from __future__ import annotations

import pytest

from barrel_p2p.membership import node_leases
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead, NodeRestarted
from barrel_p2p.membership.node_leases import (
    MAX_AHEAD_MS,
    MAX_LEASE_MS,
    REMEMBER_MS,
    Heard,
    NodeLeases,
    StopNotice,
    Tick,
)
from barrel_p2p.term.types import Atom

WALL_MS = 1_795_337_344_000
LEASE_MS = 10_000
TICK_MS = 1000
HOUR_MS = 3_600_000
ALICE, BOB, CAROL = (Atom(f"{name}@h") for name in ("alice", "bob", "carol"))


class Line:
    """Nodes in a row, each with its neighbours to the left and right, and a wall clock that may be wrong."""

    def __init__(self, length: int) -> None:
        self.names = [Atom(f"n{number}@h") for number in range(length)]
        self.leases = {name: NodeLeases(name, lease_ms=LEASE_MS) for name in self.names}
        self.running = dict.fromkeys(self.names, True)
        self.ahead = dict.fromkeys(self.names, 0)
        self.passed = 0
        self.refused = 0

    def wall_ms(self, name: Atom) -> int:
        return WALL_MS + self.passed + self.ahead[name]

    def neighbours(self, name: Atom) -> list[Atom]:
        at = self.names.index(name)
        near = self.names[max(at - 1, 0) : at] + self.names[at + 1 : at + 2]
        return [other for other in near if self.running[other]]

    def tick(self, times: int = 1) -> None:
        for _ in range(times):
            self.passed += TICK_MS
            for name in self.names:
                if self.running[name]:
                    self.leases[name].write(Tick(TICK_MS, beat=True), self.wall_ms(name))
                    self.tell(name)

    def tell(self, name: Atom) -> None:
        news = self.leases[name].heartbeats()
        for other in self.neighbours(name):
            applied = self.leases[other].write(Heard(news), self.wall_ms(other))
            self.refused += len(applied.refused)

    def restart(self, name: Atom, *, ahead_ms: int) -> None:
        self.leases[name] = NodeLeases(name, lease_ms=LEASE_MS, creation=1)
        self.ahead[name] = ahead_ms
        self.running[name] = True

    def who_count_alive(self, name: Atom) -> list[Atom]:
        return [other for other in self.names if self.running[other] and self.leases[other].alive(name)]


@pytest.mark.parametrize("crashed", [True, False])
def test_a_node_that_restarts_with_an_earlier_clock_is_alive_again_at_once(crashed: bool) -> None:
    """Its words bear smaller numbers than those it is remembered for; a neighbour tells it."""
    line = Line(5)
    first = line.names[0]
    line.ahead[first] = 5 * HOUR_MS
    line.tick(10)
    assert line.who_count_alive(first) == line.names
    if not crashed:
        line.leases[first].write(StopNotice(), line.wall_ms(first))
        line.tell(first)
    line.running[first] = False
    line.tick(20)
    assert line.who_count_alive(first) == []
    line.restart(first, ahead_ms=0)
    line.tick(10)
    assert line.who_count_alive(first) == line.names
    assert not line.refused


def test_a_number_that_its_node_refuses_is_forgotten_in_time() -> None:
    """Those who forgot it early must not be told of it by those who did not yet, and these by them later."""
    line = Line(5)
    first, _, third, *_ = line.names
    line.ahead[first] = 20 * HOUR_MS
    line.tick(10)
    line.running[first] = False
    line.tick(20)
    line.running[third] = False  # a while that it does not count: it forgets later than its neighbours
    line.tick(7)
    line.running[third] = True
    line.restart(first, ahead_ms=-10 * HOUR_MS)
    line.tick(REMEMBER_MS // TICK_MS + 20)
    assert line.who_count_alive(first) == line.names


def test_a_stopped_node_does_not_come_back_by_a_copy() -> None:
    alice, bob = (NodeLeases(Atom(name), lease_ms=LEASE_MS) for name in ("alice@h", "bob@h"))
    alice.write(Tick(TICK_MS, beat=True), WALL_MS)
    bob.write(Heard(alice.heartbeats()), WALL_MS)
    alice.write(StopNotice(), WALL_MS)
    for copy in alice.snapshot(WALL_MS + 1, python=True):
        bob.merge(copy, WALL_MS + 1)
    assert not bob.alive(Atom("alice@h"))


def test_a_stop_notice_passes_on_from_neighbour_to_neighbour() -> None:
    """A broadcast may have to go through a node that stops as well."""
    line = Line(4)
    first = line.names[0]
    line.tick(8)
    line.leases[first].write(StopNotice(), line.wall_ms(first))
    line.tell(first)
    line.running[first] = False
    line.tick(3)
    assert line.who_count_alive(first) == []


def test_a_late_word_does_not_wake_the_dead() -> None:
    line = Line(3)
    first, second, _ = line.names
    line.tick(5)
    late = line.leases[first].heartbeats() or {first: (line.wall_ms(first), 10_000, 1)}
    line.tick(1)
    line.leases[first].write(StopNotice(), line.wall_ms(first))
    line.tell(first)
    line.running[first] = False
    line.leases[second].write(Heard(late), line.wall_ms(second))
    line.tick(5)
    assert line.who_count_alive(first) == []


def test_a_restart_is_told_even_if_the_lease_has_not_ended() -> None:
    here = NodeLeases(ALICE, lease_ms=LEASE_MS)
    changes = []
    for creation, number in ((1, 0), (1, 1), (2, 2), (1, 1), (2, 3)):
        changes += here.write(Heard({BOB: (WALL_MS + number, LEASE_MS, creation)}), WALL_MS).changes
    assert changes == [NodeAlive(BOB), NodeRestarted(BOB)], "late news of the former creation changes nothing"
    assert here.creation(BOB) == 2 and here.creation(CAROL) is None


def test_a_neighbour_is_not_told_what_it_told() -> None:
    here = NodeLeases(ALICE, lease_ms=LEASE_MS)
    here.write(Heard({BOB: (WALL_MS, LEASE_MS, 1)}, BOB), WALL_MS)
    news = here.heartbeats()
    assert here.news_for(BOB, news) == {}
    assert here.news_for(CAROL, news) == {BOB: (WALL_MS, LEASE_MS, 1)}


def test_a_node_ticks_more_often_only_while_a_heartbeat_is_late() -> None:
    here = NodeLeases(ALICE, lease_ms=LEASE_MS)
    here.write(Heard({BOB: (WALL_MS, LEASE_MS, 1)}, BOB), WALL_MS)
    late = []
    for _ in range(11):
        late.append(here.awaits_heartbeats)
        here.write(Tick(TICK_MS, beat=False), WALL_MS)
    assert late == [False] * 5 + [True] * 5 + [False], "from half of the lease until its end"


def test_a_node_is_dead_once_when_its_lease_ends_and_is_forgotten_later() -> None:
    here = NodeLeases(ALICE, lease_ms=LEASE_MS)
    here.write(Heard({CAROL: (WALL_MS, HOUR_MS, 1), BOB: (WALL_MS, 3001, 1)}), WALL_MS)
    for _ in range(3):
        assert here.write(Tick(TICK_MS, beat=False), WALL_MS).changes == []
    assert here.alive(BOB) and here.nodes() == [ALICE, BOB, CAROL]
    assert here.write(Tick(1, beat=False), WALL_MS).changes == [NodeDead(BOB)]
    assert not here.alive(BOB) and here.nodes() == [ALICE, CAROL]
    for _ in range(REMEMBER_MS // TICK_MS):
        assert here.knows(BOB)
        assert here.write(Tick(TICK_MS, beat=False), WALL_MS).changes == []
    assert not here.knows(BOB) and not here.alive(BOB) and here.alive(ALICE)


def test_a_stop_notice_is_broadcast_and_ends_the_lease_at_once() -> None:
    here = NodeLeases(ALICE, lease_ms=LEASE_MS, since_tick_ms=lambda: 300)
    there = NodeLeases(BOB, lease_ms=LEASE_MS, creation=7)
    [copy] = there.snapshot(WALL_MS, python=True)
    assert here.merge(copy, WALL_MS).changes == [NodeAlive(BOB)] and here.creation(BOB) == 7
    [notice] = there.write(StopNotice(), WALL_MS).broadcast
    assert here.merge(notice, WALL_MS).changes == [NodeDead(BOB)]
    assert here.heartbeats() == notice, "it is passed on"
    assert NodeLeases(CAROL, lease_ms=LEASE_MS).merge(notice, WALL_MS).changes == []
    assert list(there.snapshot(WALL_MS, python=False)) == []


def test_a_lease_is_counted_from_its_arrival_and_passed_on_with_what_is_left() -> None:
    since_tick = 700
    here = NodeLeases(ALICE, lease_ms=LEASE_MS, creation=3, since_tick_ms=lambda: since_tick)
    here.write(Heard({BOB: (WALL_MS, 4000, 1), CAROL: (WALL_MS, 2 * MAX_LEASE_MS, 1)}), WALL_MS)
    here.write(Tick(TICK_MS, beat=True), WALL_MS)
    since_tick = 200
    expected = {ALICE: (WALL_MS, LEASE_MS, 3), BOB: (WALL_MS, 3500, 1), CAROL: (WALL_MS, MAX_LEASE_MS - 500, 1)}
    assert here.heartbeats() == expected and here.heartbeats() == {}
    [copy] = here.snapshot(WALL_MS, python=True)
    assert copy == expected | {ALICE: (WALL_MS + 1, LEASE_MS, 3)}


def test_only_news_that_cannot_wait_for_the_tick_is_urgent() -> None:
    here = NodeLeases(ALICE, lease_ms=LEASE_MS)
    assert not here.urgent

    def is_urgent(number: int, creation: int, *, after_ticks: int) -> bool:
        for _ in range(after_ticks):
            here.write(Tick(TICK_MS, beat=False), WALL_MS)
        here.heartbeats()
        here.write(Heard({BOB: (WALL_MS + number, LEASE_MS, creation)}), WALL_MS)
        return here.urgent

    assert is_urgent(0, 1, after_ticks=0), "a new node"
    assert not is_urgent(1, 1, after_ticks=5)
    assert is_urgent(2, 1, after_ticks=6), "its lease is about to end"
    assert is_urgent(3, 2, after_ticks=0), "a restart"


def test_a_heartbeat_that_comes_twice_renews_nothing_and_is_passed_on_once() -> None:
    here = NodeLeases(ALICE, lease_ms=LEASE_MS)
    beat = {BOB: (WALL_MS, TICK_MS, 1)}
    here.write(Heard(beat, BOB), WALL_MS)
    here.heartbeats()
    here.write(Heard({BOB: (WALL_MS - 1, TICK_MS, 1)}), WALL_MS)
    assert here.heartbeats() == {}
    here.write(Tick(TICK_MS, beat=False), WALL_MS)
    assert here.write(Heard(beat), WALL_MS).changes == [] and here.heartbeats() == {}
    here.write(Heard({BOB: (WALL_MS - 1, TICK_MS, 2)}, BOB), WALL_MS)
    assert here.news_for(BOB, here.heartbeats()) == {BOB: (WALL_MS, 1, 1)}, "the number to continue above"


def with_dead_bob(dead_ms: int) -> NodeLeases:
    leases = NodeLeases(ALICE, lease_ms=LEASE_MS)
    leases.write(Heard({BOB: (WALL_MS, LEASE_MS, 1)}), WALL_MS)
    for _ in range((LEASE_MS + dead_ms) // TICK_MS):
        leases.write(Tick(TICK_MS, beat=False), WALL_MS)
    return leases


@pytest.mark.parametrize("is_known", [True, False])
def test_a_lease_that_has_run_out_is_passed_on_as_neither_a_stop_notice_nor_a_renewal(is_known: bool) -> None:
    there = NodeLeases(CAROL, lease_ms=LEASE_MS)
    if is_known:
        there.write(Heard({BOB: (WALL_MS - 1, TICK_MS, 1)}), WALL_MS)
    assert there.write(Heard(with_dead_bob(0).heartbeats()), WALL_MS).changes == []
    there.write(Tick(TICK_MS, beat=False), WALL_MS)
    assert not there.alive(BOB) and not there.has_stopped(BOB)


def test_a_backlog_revives_a_node_with_the_first_heartbeat_that_still_holds() -> None:
    here = with_dead_bob(7000)
    for growth in (2000, 4000, 6000, 8000):
        assert not here.alive(BOB)
        here.write(Heard({BOB: (WALL_MS + growth, LEASE_MS, 1)}, CAROL), WALL_MS)
    assert here.alive(BOB)


@pytest.mark.parametrize(("sender", "heartbeats"), [(BOB, 1), (CAROL, 2)])
def test_a_dead_node_whose_clock_was_set_back_returns(sender: Atom, heartbeats: int) -> None:
    here = with_dead_bob(7000)
    for growth in range(1, heartbeats + 1):
        here.write(Tick(2 * TICK_MS, beat=False), WALL_MS)
        here.write(Heard({BOB: (WALL_MS + growth, LEASE_MS, 1)}, sender), WALL_MS)
    assert here.alive(BOB)


def test_what_neighbours_told_is_broadcast_once_for_erlang_nodes() -> None:
    here = NodeLeases(ALICE, lease_ms=LEASE_MS)
    here.write(Heard({BOB: (WALL_MS, LEASE_MS, 1)}, BOB), WALL_MS)
    here.merge({CAROL: (WALL_MS, LEASE_MS, 1)}, WALL_MS)
    for nodes in ([ALICE, BOB], [ALICE]):
        [delta] = here.write(Tick(0, beat=True, broadcast=True), WALL_MS).broadcast
        assert sorted(delta) == nodes


@pytest.mark.parametrize(
    ("heartbeat", "reason"),
    [
        ([WALL_MS, LEASE_MS, 1], "invalid_value"),
        ((WALL_MS, LEASE_MS), "invalid_value"),
        ((WALL_MS, 1.5, 1), "invalid_value"),
        ((-1, LEASE_MS, 1), "invalid_value"),
        ((WALL_MS, -1, 1), "invalid_value"),
        ((WALL_MS, LEASE_MS, -1), "invalid_value"),
        ((WALL_MS + MAX_AHEAD_MS + 1, LEASE_MS, 1), "future"),
    ],
)
def test_a_bad_heartbeat_is_counted_and_costs_no_other(heartbeat: object, reason: str) -> None:
    good = (WALL_MS + MAX_AHEAD_MS, LEASE_MS, 0)
    delta = {CAROL: heartbeat, Atom("dave@h"): heartbeat, "erin@h": good, BOB: good}
    applied = NodeLeases(ALICE, lease_ms=LEASE_MS).merge(delta, WALL_MS)
    assert applied.changes == [NodeAlive(BOB)] and applied.refused == {reason: 2, "bad_key": 1}


def test_the_table_of_leases_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_leases, "MAX_NODES", 2)
    here, beat = NodeLeases(ALICE, lease_ms=LEASE_MS), (WALL_MS, LEASE_MS, 1)
    assert here.merge([BOB], WALL_MS).refused == {"no_map": 1}
    assert here.merge_custom(BOB, WALL_MS).refused == {"unknown_broadcast": 1}
    assert here.merge(dict.fromkeys((ALICE, BOB, CAROL), beat), WALL_MS).refused == {"too_many": 3}
    assert here.merge(dict.fromkeys((BOB, CAROL), beat), WALL_MS).refused == {}
    assert here.merge({Atom("dave@h"): beat}, WALL_MS).refused == {"too_many": 1}
    assert here.nodes() == [ALICE, BOB, CAROL]


def test_the_time_since_the_last_tick_counts_for_urgency() -> None:
    since_tick = 0
    here = NodeLeases(ALICE, lease_ms=LEASE_MS, since_tick_ms=lambda: since_tick)
    here.write(Heard({BOB: (WALL_MS, LEASE_MS // 2, 1)}), WALL_MS)
    here.heartbeats()
    since_tick = 500
    here.write(Heard({BOB: (WALL_MS + 1, LEASE_MS, 1)}), WALL_MS)
    assert here.urgent
