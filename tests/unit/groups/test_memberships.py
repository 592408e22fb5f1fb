"""Replicated memberships: each node speaks for its own processes, and no other node can harm the state."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given

from barrel_p2p.groups.memberships import MAX_TIMES, Join, Leave, Memberships
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.owned_map import EntryChanged
from barrel_p2p.options import MAX_SHARE_BYTES
from barrel_p2p.replication.hlc import pack, to_term
from barrel_p2p.term.codec import decode, encode
from barrel_p2p.term.keys import term_map
from barrel_p2p.term.types import Atom, Pid
from harness.names import NAMES, every
from harness.term.terms import terms

A, B = Atom("a@h"), Atom("b@h")
PG = Atom("pg")
NOW = 1_795_337_344_000


def name(node: Atom, group: Any = "workers", number: int = 1) -> Any:
    return (PG, group, Pid(node, number, 0, 1))


def entry(key: Any, value: Any, node: Atom) -> Any:
    return {key: (Atom("value"), value, {(node, to_term(pack(NOW))): True})}


@every(NAMES, "group")
def test_a_process_that_dies_leaves_all_its_groups_by_one_broadcast(group: Any) -> None:
    here, there = Memberships(A, NOW), Memberships(B, NOW)
    for each in (group, group, "auditors"):
        [delta] = here.write(Join(name(A, each)), NOW).broadcast
        there.merge(decode(encode(delta)), NOW)
    assert there.times(name(A, group)) == 2 and there.times(name(A, "auditors")) == 1
    once = here.write(Leave([name(A, group)]), NOW)
    assert once.changes == [EntryChanged(name(A, group), A, "shown")] and here.times(name(A, group)) == 1
    death = here.write(Leave([name(A, group), name(A, "auditors")], dead=True), NOW)
    [delta] = death.broadcast
    assert there.merge(decode(encode(delta)), NOW).changes == [
        EntryChanged(name(A, group), A, "removed"),
        EntryChanged(name(A, "auditors"), A, "removed"),
    ]
    assert there.times(name(A, group)) == there.times(name(A, "auditors")) == 0
    assert here.write(Leave([name(A, group)]), NOW).broadcast == []


def test_the_members_of_a_dead_node_are_hidden_until_it_is_back() -> None:
    here = Memberships(A, NOW)
    here.write(NodeAlive(B), NOW)
    here.merge(entry((name(B), B), 1, B), NOW)
    assert here.write(NodeDead(B), NOW).changes == [EntryChanged(name(B), B, "hidden")] and here.times(name(B)) == 0
    assert here.write(NodeAlive(B), NOW).changes == [EntryChanged(name(B), B, "shown")] and here.times(name(B)) == 1


@pytest.mark.parametrize(
    ("delta", "reason"),
    [
        (entry((name(A), B), 1, B), "invalid_value"),
        (entry((name(B), B), 0, B), "invalid_value"),
        (entry((name(B), B), MAX_TIMES + 1, B), "invalid_value"),
        (entry((name(B), B), 1, Atom("c@h")), "foreign_dot"),
        (entry((("pg", "x", 1), B), 1, B), "bad_key"),
        (entry((name(A), A), 1, B), "own_entry"),
    ],
)
def test_nobody_speaks_for_the_processes_of_another_node(delta: Any, reason: str) -> None:
    applied = Memberships(A, NOW).merge(delta, NOW)
    assert applied.changes == [] and applied.refused == {reason: 1}


@pytest.mark.slow
@given(terms())
def test_no_term_harms_the_memberships(term: Any) -> None:
    here = Memberships(A, NOW)
    here.merge(term, NOW)
    here.merge_custom(term, NOW)
    for key in (term, (term, B), ((PG, term, term), B), (name(B, term), B), (name(B), term), (name(B), B)):
        here.merge(term_map([(key, (Atom("value"), term, {(B, to_term(pack(NOW))): True}))]), NOW)
    here.write(Join(name(A)), NOW)
    assert here.times(name(A)) == 1


def test_the_default_share_holds_100_000_members_and_the_error_names_its_option() -> None:
    node = Atom("web-1@10.100.100.100")
    memberships = Memberships(node, 1, share=MAX_SHARE_BYTES // 100)
    with pytest.raises(ValueError, match="raise max_share_bytes"):
        for number in range(10_000):
            memberships.write(Join((Atom("pg"), f"user:{number}", Pid(node, number, 0, 1))), 1)
    assert len(memberships.entries) > 1000
