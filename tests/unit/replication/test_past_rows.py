"""The rows of past writers reach whoever lacks them, cost nothing afterwards, and end when they may."""

from __future__ import annotations

from collections import deque
from random import Random
from typing import Any

import pytest

from barrel_p2p.replication.hlc import DAY, HOUR, pack
from barrel_p2p.replication.map_state import MapState, Prune, Put, Remove
from barrel_p2p.replication.past_exchange import ANSWER_S
from barrel_p2p.replication.replica import Replica
from barrel_p2p.replication.replica_events import (
    AwaitDrain,
    Closing,
    CompareAsked,
    DirectReceived,
    Drained,
    Event,
    PeerDown,
    PeerUp,
    PullAsked,
    SendTo,
    WriteAsked,
)
from barrel_p2p.replication.vector_wire import write_past, write_vector
from barrel_p2p.replication.version_vector import NOTHING
from barrel_p2p.support.machine import TimerFired
from barrel_p2p.term.codec import decode, encode
from barrel_p2p.term.types import Atom
from harness.costs import work_of
from harness.replication.past import YEAR, past_members
from harness.samples import seeds

NAMES = A, B, C = Atom("a@h"), Atom("b@h"), Atom("c@h")
NOW = 1_795_337_344_000
HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS


class Copies:
    """Three replicas of a map. The nodes outside of ``abridging`` send whole vectors."""

    def __init__(self, abridging: tuple[Atom, ...] = NAMES) -> None:
        self.now = 0.0
        self.wall_ms = dict.fromkeys(NAMES, NOW)
        self.states = {name: MapState(name, NOW) for name in NAMES}
        self.replicas = {name: Replica(name, state, rng=Random(name)) for name, state in self.states.items()}
        for name in set(NAMES) - set(abridging):
            self.replicas[name]._vector_for = lambda peer, ours, name=name: ours.testimony(self.wall_ms[name])
        self.wire: deque[tuple[Atom, Event]] = deque()
        self.sent: list[tuple[Atom, Any]] = []  # with the receiver

    def give(self, name: Atom, rows: Any) -> None:
        self.states[name].merge_past_rows(write_past(rows), NOW)

    def tell(self, name: Atom, event: Event) -> None:
        for action in self.replicas[name].handle(event, now=self.now, wall_ms=self.wall_ms[name]):
            if isinstance(action, SendTo):
                self.sent.append((action.peer, action.message))
                self.wire.append((action.peer, DirectReceived(name, decode(encode(action.message)))))
            elif isinstance(action, AwaitDrain):
                self.wire.append((name, Drained(action.peer)))

    def deliver(self, *, until: str | None = None) -> None:
        """Deliver all messages, or those before the first one of a kind."""
        while self.wire and getattr(self.wire[0][1], "message", [""])[0] != until:
            self.tell(*self.wire.popleft())

    def compare(self, one: Atom, other: Atom) -> None:
        self.tell(one, CompareAsked(other))
        self.deliver()

    def rows(self, name: Atom) -> dict[Atom, Any]:
        return {node: (span, heard) for node, span, heard in self.states[name].seen.items() if node not in NAMES}

    def past_rows_sent(self, receiver: Atom) -> int:
        return sum(len(decode(message[3])) for to, message in self.sent if to == receiver and message[0] == "past")


def random_rows(rng: Random) -> list[Any]:
    """Rows of a few writers, so that copies disagree about them. Some are recent."""
    rows = []
    for number in rng.sample(range(16), rng.randrange(16)):
        heard = (
            pack(NOW) - rng.choice([0, HOUR, 3 * HOUR, *(days * DAY for days in range(1, 80, 7))]) + rng.randrange(3)
        )
        span = rng.choice([NOTHING, (heard - DAY, heard), (heard - 50 * DAY, heard - HOUR)])
        rows.append((Atom(f"pod-{number}@h"), span, heard))
    return rows


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(40, for_release=2000))
def test_each_round_teaches_what_the_whole_vectors_would(seed: int) -> None:
    rng = Random(seed)
    abridged, whole = both = Copies(abridging=rng.choice([NAMES, NAMES, (A, B)])), Copies(abridging=())
    for _ in range(12):
        one, other = rng.sample(NAMES, 2)
        rows, pruned, hours = random_rows(rng), Atom(f"pod-{rng.randrange(40)}@h"), rng.choice([0, 0, 1, 30])
        for copies in both:
            copies.give(one, rows)
            copies.tell(other, WriteAsked(Prune(pruned)))
            copies.wall_ms[one] += hours * HOUR_MS // 12  # Clocks differ, so nodes archive at different times.
            copies.compare(one, other)
        assert [abridged.rows(name) for name in NAMES] == [whole.rows(name) for name in NAMES]


def test_a_new_node_gets_the_past_once_and_then_rounds_cost_what_they_do_without_it() -> None:
    old, young = Copies(), Copies()
    for name in (A, B):
        old.give(name, past_members(200, NOW))
    for copies in (old, young):
        copies.tell(C, PeerUp(A, python=True))
        copies.tell(C, PeerUp(B, python=True))
        copies.deliver()
    assert old.rows(C) == old.rows(A)
    assert [old.past_rows_sent(name) for name in NAMES] == [0, 0, 200]
    for copies in (old, young):
        copies.sent.clear()
        copies.compare(C, A)
    assert len(encode(old.sent)) <= len(encode(young.sent)) + 2 * 10, "a checksum each way"


def test_a_node_that_was_away_gets_only_the_days_that_it_lacks() -> None:
    copies = Copies()
    rows = list(past_members(200, NOW))
    copies.give(A, rows)
    copies.give(B, rows[30:])
    copies.compare(A, B)
    assert copies.rows(B) == copies.rows(A)
    assert 30 <= copies.past_rows_sent(B) <= 35


def test_nodes_that_cannot_agree_on_their_past_ask_only_once() -> None:
    copies = Copies()
    copies.give(A, [(Atom("pod@h"), NOTHING, pack(NOW) - 3 * HOUR)])
    copies.wall_ms[B] -= 5 * HOUR_MS
    for _ in range(3):
        copies.compare(B, A)
    assert copies.past_rows_sent(B) == 1


def test_rows_that_a_peer_got_after_the_round_need_a_new_round() -> None:
    copies = Copies()
    copies.give(A, past_members(5, NOW))
    copies.tell(B, CompareAsked(A))
    copies.deliver(until="past_wanted")
    pod = Atom("pod@h")
    its_write = MapState(pod, NOW - 9 * DAY_MS).write(Put("key", 1), NOW - 8 * DAY_MS)
    copies.states[A].merge(its_write.broadcast[0], NOW)
    copies.give(A, [(pod, (pack(NOW) - 9 * DAY, pack(NOW) - 7 * DAY), pack(NOW) - 7 * DAY)])
    copies.deliver()
    assert len(copies.states[B].map) == 1, "with that row, B would have taken the value for removed"
    copies.compare(B, A)
    assert copies.rows(B) == copies.rows(A)


def test_a_copy_that_has_pruned_since_the_round_takes_no_rows() -> None:
    copies, pod = Copies(), Atom("pod@h")
    its_write = MapState(pod, NOW - 9 * DAY_MS).write(Put("key", 1), NOW - 8 * DAY_MS)
    for name in (A, B):
        copies.states[name].merge(its_write.broadcast[0], NOW)
    copies.give(A, [(pod, (pack(NOW) - 9 * DAY, pack(NOW) - 7 * DAY), pack(NOW) - 7 * DAY)])
    copies.tell(B, CompareAsked(A))
    copies.deliver(until="past")
    copies.tell(B, WriteAsked(Prune(pod)))
    copies.deliver()
    assert copies.states[B].seen.span(pod) == NOTHING


def test_a_peer_that_does_not_answer_holds_up_the_next_one_only_for_a_while() -> None:
    copies = Copies()
    for name in (A, B):
        copies.give(name, past_members(5, NOW))
    copies.tell(C, CompareAsked(A))
    copies.deliver(until="past_wanted")
    copies.wire.clear()
    copies.compare(C, B)
    assert not copies.rows(C)
    copies.now += ANSWER_S
    copies.tell(C, TimerFired("tidy"))
    copies.deliver()
    assert copies.rows(C) == copies.rows(B)


def test_nobody_waits_for_the_rows_of_peers_that_have_gone() -> None:
    copies, gone = Copies(), [Atom("first@h"), Atom("second@h")]
    copies.give(A, past_members(5, NOW))
    for peer in gone:
        digest = (Atom("digest"), peer, 1, copies.states[B].root(), (Atom("abridged"), 7, {}))
        copies.tell(B, DirectReceived(peer, digest))
    copies.wire.clear()
    copies.compare(B, A)
    for peer in reversed(gone):
        copies.tell(B, PeerDown(peer))
    copies.deliver()
    assert copies.rows(B) == copies.rows(A)


def test_the_next_round_asks_again_for_rows_that_were_lost() -> None:
    copies = Copies()
    copies.give(A, past_members(5, NOW))
    copies.tell(B, CompareAsked(A))
    copies.deliver(until="past")
    copies.wire.clear()
    copies.now += ANSWER_S
    copies.tell(B, TimerFired("anti_entropy"))
    copies.deliver()
    assert copies.rows(B) == copies.rows(A)


@pytest.mark.parametrize("puller", [A, B])
def test_a_pull_holds_up_no_past_rows(puller: Atom) -> None:
    copies = Copies()
    copies.give(A, past_members(5, NOW))
    copies.tell(B, CompareAsked(A))
    copies.deliver(until="past_wanted")
    copies.tell(puller, PullAsked(C, ticket="synced"))
    assert copies.replicas[puller].is_filling
    copies.deliver()
    assert copies.rows(B) == copies.rows(A)


@pytest.mark.parametrize("initiator", [A, B])
def test_a_replica_that_closes_right_after_its_vector_has_handed_its_past_over(initiator: Atom) -> None:
    copies = Copies()
    copies.give(A, past_members(5, NOW))
    copies.tell(initiator, CompareAsked(A if initiator == B else B))
    copies.deliver(until="digest" if initiator == A else "agreed")
    copies.tell(A, PeerDown(B))
    copies.wire.append((B, PeerDown(A)))
    copies.tell(A, Closing())
    for name, event in list(copies.wire):
        copies.tell(name, event)
    assert copies.rows(B) == copies.rows(A)


def test_a_replica_that_closes_sends_nothing_to_peers_that_have_its_past() -> None:
    copies = Copies()
    for name in (A, B):
        copies.give(name, past_members(5, NOW))
    copies.compare(A, B)
    copies.tell(C, CompareAsked(B))
    copies.compare(C, A)
    copies.tell(A, CompareAsked(Atom("without the map@h")))
    copies.wire.clear()
    copies.now += ANSWER_S
    copies.compare(B, C)
    for name in NAMES:
        copies.tell(name, Closing())
    assert not copies.wire


@pytest.mark.parametrize("kind", ["past_wanted", "past"])
@pytest.mark.parametrize(
    "junk", [None, b"x", bytes(8), -1, *map(encode, [[1], {C: (1, 2)}, {Atom("x@h"): (-1,)}])], ids=repr
)
def test_junk_in_the_exchange_changes_nothing(kind: str, junk: Any) -> None:
    copies = Copies()
    copies.give(A, past_members(5, NOW))
    copies.tell(B, CompareAsked(A))
    copies.deliver(until="past_wanted")
    for checksum in (junk, copies.states[A].seen.past.checksum):
        copies.tell(B, DirectReceived(A, (Atom(kind), A, checksum, junk)))
    assert not copies.rows(B)


def test_a_tidy_and_a_recent_vector_look_at_no_past_row() -> None:
    def calls(past: int) -> int:
        state = MapState(A, NOW)
        state.merge_past_rows(write_past(past_members(past, NOW)), NOW)
        state.write(Remove("key"), NOW)
        state.tidy(NOW)
        return work_of(lambda: (state.tidy(NOW + 2 * HOUR_MS), state.recent_vector(NOW + 2 * HOUR_MS))).calls

    assert calls(YEAR) == calls(5)


# --- clients ----------------------------------------------------------------------------------------------------------

CLIENT = Atom(f"client-{'5e' * 16}@h")


def with_value_of_client() -> MapState:
    state, client = MapState(A, NOW), MapState(CLIENT, NOW)
    state.merge(client.write(Put("key", 1), NOW + 1).broadcast[0], NOW + 1)
    state.believe(client.testimony(NOW + 2), NOW + 2)
    return state


def test_the_row_of_a_client_is_shared_while_it_has_values_and_ends_a_day_after_the_last() -> None:
    state = with_value_of_client()
    state.tidy(NOW + 30 * DAY_MS)
    assert list(state.seen.past.from_day_of(0)) == [CLIENT]
    state.write(Remove("key"), NOW + 30 * DAY_MS)
    state.tidy(NOW + 30 * DAY_MS)
    assert state.seen.past.checksum == 0 and CLIENT not in state.recent_vector(NOW + 30 * DAY_MS)
    state.tidy(NOW + 31 * DAY_MS - 1)
    assert CLIENT in state.seen
    state.tidy(NOW + 31 * DAY_MS + 1)
    assert CLIENT not in state.seen


@pytest.mark.parametrize(("left_after_days", "is_retained"), [(-1, False), (1, True), (3, False)])
def test_the_row_of_a_client_waits_for_a_member_that_left_with_its_values(
    left_after_days: int, is_retained: bool
) -> None:
    state = with_value_of_client()
    state.believe(write_vector([(B, NOTHING, pack(NOW) + left_after_days * DAY)]), NOW + 2 * DAY_MS)
    state.write(Remove("key"), NOW + 2 * DAY_MS)
    state.tidy(NOW + 2 * DAY_MS)
    state.tidy(NOW + 40 * DAY_MS)
    assert (CLIENT in state.seen) == is_retained
    state.meet(B, NOW + 41 * DAY_MS)
    state.tidy(NOW + 41 * DAY_MS)
    assert CLIENT not in state.seen
