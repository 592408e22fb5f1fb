"""Interests reach all nodes, also past nodes that don't flood them, and their table is bounded."""

from __future__ import annotations

from typing import Any

from barrel_p2p import Atom
from barrel_p2p.membership.lease_table import MAX_NODES
from barrel_p2p.pubsub import interests
from barrel_p2p.pubsub.interests import Heard, Interests, NeighbourUp, NodeChanged, Tell, TopicChanged
from barrel_p2p.pubsub.messages import Interest, key_of
from barrel_p2p.support.machine import StartTimer, TimerFired

ALICE, BOB, CAROL, DAVE = (Atom(f"{name}@10.0.0.1") for name in ("alice", "bob", "carol", "dave"))
PRICES = key_of(b"prices").to_bytes(4, "big")


class Alice:
    def __init__(self) -> None:
        self.absent: set[Atom] = set()
        self.machine = Interests((ALICE, 1), lambda run: run[0] not in self.absent, lambda run: False)
        self.now = 0.0
        self.timers: dict[str, float] = {}

    def tell(self, *events: Any, seconds: float = 1.0) -> list[tuple[Atom | None, Interest]]:
        """Return what the node sends within ``seconds``, with the receivers."""
        end, queue, sent = self.now + seconds, list(events), []
        while queue:
            for action in self.machine.handle(queue.pop(0), now=self.now):
                if isinstance(action, StartTimer):
                    self.timers[action.timer] = action.at
                elif isinstance(action, Tell):
                    sent += [(action.peer, interest) for interest in action.interests]
            if not queue and self.timers and min(self.timers.values()) <= end:
                timer = min(self.timers, key=self.timers.__getitem__)
                self.now = self.timers.pop(timer)
                queue.append(TimerFired(timer))
        self.now = end
        return sent


def test_a_cluster_without_subscribers_sends_nothing() -> None:
    assert Alice().tell(NeighbourUp(BOB, True), NodeChanged(CAROL, True)) == []


def test_news_go_to_the_other_neighbours_once_and_again_when_their_node_is_back() -> None:
    alice, daves = Alice(), Interest((DAVE, 1), 1, 0.0, PRICES)
    alice.tell(NeighbourUp(BOB, True), NeighbourUp(CAROL, True))
    assert alice.tell(Heard(BOB, [daves])) == [(CAROL, daves)]
    assert alice.tell(Heard(CAROL, [daves])) == []
    alice.absent.add(DAVE)
    assert alice.tell(NodeChanged(DAVE, False), NeighbourUp(BOB, True)) == []
    alice.absent.clear()
    assert alice.tell(NodeChanged(DAVE, True)) == [(BOB, daves), (CAROL, daves)]


def test_beside_a_node_that_does_not_flood_the_own_interest_is_a_broadcast() -> None:
    alice = Alice()
    alice.tell(NeighbourUp(BOB, True), TopicChanged(key_of(b"prices"), True))
    for event in (Heard(BOB, [Interest((BOB, 1), 1, 0.0, b"", border=True)]), NodeChanged(DAVE, True)):
        assert [(peer, interest.keys) for peer, interest in alice.tell(event)] == [(None, PRICES)]
    alice.tell(Heard(BOB, [Interest((BOB, 1), 2, 0.0, b"")]))
    assert alice.tell(NodeChanged(DAVE, True)) == []
    assert [(peer, one.border) for peer, one in alice.tell(NeighbourUp(CAROL, False))] == [(BOB, True), (None, True)]


def test_a_forged_interest_of_this_node_is_replaced() -> None:
    alice = Alice()
    alice.tell(NeighbourUp(BOB, True), TopicChanged(key_of(b"prices"), True))
    ((_, own),) = alice.tell(Heard(BOB, [Interest((ALICE, 1), 70, 0.0, b"")]))
    assert own.version > 70 and own.keys == PRICES


def test_absent_nodes_make_room_and_are_forgotten() -> None:
    alice = Alice()
    alice.absent.add(DAVE)
    alice.tell(Heard(BOB, [Interest((DAVE, run), 1, 0.0, PRICES) for run in range(MAX_NODES + 5)]))
    alice.tell(Heard(BOB, [Interest((BOB, 1), 1, 0.0, PRICES)]))
    assert len(alice.machine.all()) == MAX_NODES and (BOB, 1) in [
        known.interest.incarnation for known in alice.machine.all()
    ]
    alice.tell(NodeChanged(DAVE, False), seconds=interests.FORGET_S)
    assert [known.interest.incarnation for known in alice.machine.all()] == [(BOB, 1)]
