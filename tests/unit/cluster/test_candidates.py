"""Who leads: the rules of the Erlang library, and fence tokens that grow."""

from __future__ import annotations

from typing import Any

import pytest

from barrel_p2p.cluster.election.candidates import (
    Candidates,
    Elected,
    Resign,
    Revoked,
    Settled,
    Stand,
    candidate_slices,
)
from barrel_p2p.errors import NameTaken
from barrel_p2p.replication.crdt import Applied
from barrel_p2p.replication.hlc import Clock, pack, to_term
from barrel_p2p.replication.leases.lease_table import NodeAlive, NodeDead
from barrel_p2p.replication.wire import SLICE_ENTRIES
from barrel_p2p.term.codec import decode, encode
from barrel_p2p.term.types import Atom, Pid

A, B, C = Atom("a@h"), Atom("b@h"), Atom("c@h")
NOW = 1_795_337_344_000


class Node:
    def __init__(self, name: Atom) -> None:
        self.name = name
        self.state = Candidates(name, NOW, clock=Clock())

    def write(self, operation: Any, wall_ms: int = NOW) -> Applied:
        return self.state.write(operation, wall_ms)

    def lead(self, priority: int = 0, wall_ms: int = NOW) -> Applied:
        self.write(Stand("x", Pid(self.name, 1, 0, 1), priority), wall_ms)
        return self.write(Settled("x"), wall_ms)

    def hear(self, other: Node, wall_ms: int = NOW) -> list[Any]:
        """Merge the copy of another node. Returns what happens to our candidate."""
        changes = list(self.write(NodeAlive(other.name), wall_ms).changes)
        for part in other.state.snapshot(wall_ms, python=False):
            changes += self.state.merge(decode(encode(part)), wall_ms).changes
        return [change for change in changes if isinstance(change, (Elected, Revoked))]


def test_priority_leads_and_then_the_first_name() -> None:
    a, b, c = Node(A), Node(B), Node(C)
    for node, priority in ((a, 1), (b, 2), (c, 2)):
        [elected] = node.lead(priority).changes
        assert node.state.fence("x") == elected.fence
    assert a.hear(b) == [Revoked("x")] and c.hear(b) == [Revoked("x")]
    assert b.hear(a) == [] == b.hear(c) and a.hear(c) == []
    assert {node.state.leader("x") for node in (a, b, c)} == {Pid(B, 1, 0, 1)}
    with pytest.raises(NameTaken):
        a.lead()


def test_no_candidate_leads_between_two_slices_of_a_delta() -> None:
    """The delta begins with the resignation of the leader, and ends with its successor."""
    a, b, c = Node(A), Node(B), Node(C)
    a.lead(2)
    b.hear(a)
    b.lead(1)
    [delta] = a.write(Resign("x")).broadcast
    for name in [*range(2 * SLICE_ENTRIES), "x"]:
        delta |= c.write(Stand(name, Pid(C, 1, 0, 1), 2)).broadcast[0]
    slices = list(candidate_slices(delta) or ())
    assert max(map(len, slices)) == SLICE_ENTRIES
    for part in slices:
        b.state.merge(part, NOW)
        assert b.state.fence("x") is None
    assert b.state.leader("x") == Pid(C, 1, 0, 1)


def test_a_dead_node_doesnt_lead_and_tokens_grow() -> None:
    a, b = Node(A), Node(B)
    [first] = a.lead(wall_ms=NOW + 5000).changes
    assert b.hear(a) == [] and b.lead().changes == []
    [_, second] = b.write(NodeDead(A)).changes
    assert second.fence > first.fence, "although the clock of the new leader is behind"
    assert b.hear(a) == [Revoked("x")]
    a.write(Resign("x"), NOW + 6000)
    [third] = b.hear(a, NOW + 6000)
    assert third.fence > second.fence


def test_a_leader_with_an_old_token_is_told_and_takes_a_new_one() -> None:
    """After a partition the leader of one side stays, but the other side has used a greater token."""
    a, b, c = Node(A), Node(B), Node(C)
    a.lead()
    [greater] = b.lead(wall_ms=NOW + 9000).changes
    c.hear(b, NOW + 9000)
    c.hear(a, NOW + 9000)
    [custom] = c.state.tidy(NOW + 10_000).custom
    assert custom == ("x", to_term(greater.fence))
    assert c.state.tidy(NOW + 15_000).custom == [], "once"
    a.state.merge_custom(decode(encode(custom)), NOW + 10_000)
    [again] = a.state.tidy(NOW + 10_000).changes
    assert isinstance(again, Elected) and again.fence > greater.fence


def test_bad_tokens_and_candidates_are_refused() -> None:
    state = Node(A).state
    day = to_term(pack(NOW + 86_400_000))
    for term in (7, ("x",), ("x", 7), ("x", day), ("x" * 5000, to_term(1))):
        assert state.merge_custom(term, NOW).refused == {"bad_fence": 1}
    assert state.merge(({}, 7), NOW).refused == {"bad_fence": 1}
    stamp = to_term(pack(NOW))
    for value in (7, (Pid(B, 1, 0, 1),), (Pid(B, 1, 0, 1), 1.5), (Pid(C, 1, 0, 1), 1)):
        assert state.merge({("x", B): (Atom("value"), value, {(B, stamp): True})}, NOW).refused == {"invalid_value": 1}
    assert state.leader("x") is None
