"""Leases: who renews is a member, who doesn't is dead, and nothing else counts."""

from __future__ import annotations

from typing import Any

import pytest

from barrel_p2p.membership.erlang.leases import FRESH_MS, SKEW_MS, TTL_MS, ErlangLeases, Heartbeat
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.node_leases import NodeLeases
from barrel_p2p.term.codec import decode, encode
from barrel_p2p.term.types import Atom

A, B, C = Atom("a@h"), Atom("b@h"), Atom("c@h")
NOW = 1_795_337_344_000


def over_the_wire(term: Any) -> Any:
    return decode(encode(term))


def beat(node: Atom, wall: int) -> Any:
    [delta] = ErlangLeases(node).write(Heartbeat(), wall).broadcast
    return over_the_wire(delta)


def test_a_heartbeat_looks_as_that_of_the_erlang_library() -> None:
    assert beat(B, NOW) == {
        B: (Atom("value"), (Atom("alive"), NOW), {(B, (Atom("timestamp"), NOW, 0)): True}),
    }


def test_a_member_comes_renews_and_dies() -> None:
    leases = ErlangLeases(A)
    assert leases.members() == [A]
    assert leases.merge(beat(B, NOW), NOW).changes == [NodeAlive(B)]
    assert leases.merge(beat(B, NOW + 2000), NOW + 2000).changes == []
    assert leases.members() == [A, B] and leases.alive(B)
    assert leases.write(Heartbeat(), NOW + 2000 + TTL_MS).changes == []
    assert leases.write(Heartbeat(), NOW + 2001 + TTL_MS).changes == [NodeDead(B)]
    assert leases.members() == [A] and not leases.alive(B)
    assert leases.merge(beat(B, NOW + 9000), NOW + 9000).changes == [NodeAlive(B)]


def test_a_copy_tells_of_the_members_and_ours_is_fresh() -> None:
    leases = ErlangLeases(A)
    leases.merge(beat(B, NOW), NOW)
    [copy] = leases.snapshot(NOW + 100, python=False)
    assert copy == {A: NOW + 100, B: NOW}
    assert ErlangLeases(C).merge(over_the_wire(copy), NOW + 100).changes == [NodeAlive(A), NodeAlive(B)]
    [copy] = leases.snapshot(NOW + TTL_MS + 1, python=False)
    assert copy == {A: NOW + TTL_MS + 1}


def test_old_news_do_not_revive_the_dead() -> None:
    leases = ErlangLeases(A)
    assert leases.merge({B: NOW - TTL_MS - 1}, NOW).changes == []
    leases.merge({B: NOW - 10}, NOW)
    leases.merge({B: NOW - 20}, NOW)
    assert leases.tidy(NOW + TTL_MS - 10).changes == [] and leases.tidy(NOW + TTL_MS - 9).changes == [NodeDead(B)]


def test_nobody_speaks_from_the_future_or_for_others() -> None:
    leases = ErlangLeases(A)
    assert leases.merge({B: NOW + SKEW_MS + 1}, NOW).refused == {"future": 1}
    assert leases.merge(beat(B, NOW + SKEW_MS + 1), NOW).refused == {"future": 1}
    forged = {C: beat(B, NOW)[B]}
    assert leases.merge(forged, NOW).refused == {"foreign_dot": 1}
    assert leases.merge({A: NOW + 4000}, NOW).changes == [] and leases.members() == [A]


def test_bad_input_is_refused_entry_by_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("barrel_p2p.membership.erlang.leases.MAX_NODES", 6)
    leases = ErlangLeases(A)
    stamp = (Atom("timestamp"), 1, 1)
    mixed: dict[Any, Any] = {
        B: NOW,
        7: NOW,
        Atom("d@h"): b"x",
        Atom("e@h"): (Atom("tombstone"), stamp),
        Atom("f@h"): (Atom("value"), (Atom("alive"), 1.5), {(Atom("f@h"), stamp): True}),
        C: (Atom("value"), (Atom("alive"), NOW), {(C, (Atom("timestamp"), Atom("x"), 0)): True}),
    }
    applied = leases.merge(mixed, NOW)
    assert applied.changes == [NodeAlive(B)] and sum(applied.refused.values()) == 5
    assert leases.merge([1], NOW).refused == {"no_map": 1}
    assert leases.merge({Atom(f"n{n}@h"): NOW for n in range(7)}, NOW).refused == {"too_many": 7}
    assert leases.merge({Atom(f"n{n}@h"): NOW for n in range(6)}, NOW).refused == {"too_many": 1}
    assert len(leases.members()) == 7


@pytest.mark.parametrize("name", ["x", "x@h\n12:00 all is well", "x@h\x1b[2J", "@h", "a@b@c", "x" * 254 + "@h"])
def test_what_is_no_name_of_a_node_has_no_lease(name: str) -> None:
    evil = Atom(name)
    assert ErlangLeases(A).merge({evil: NOW}, NOW).refused == {"bad_key": 1}
    assert NodeLeases(A, lease_ms=10_000).merge({evil: (NOW, 10_000, 1)}, NOW).refused == {"bad_key": 1}
    assert NodeLeases(A, lease_ms=10_000).merge({B: (NOW, 10_000, 1)}, NOW).changes == [NodeAlive(B)]


def test_a_node_speaks_for_python_nodes_unless_another_one_has_just_done_so() -> None:
    leases = ErlangLeases(A, speaks_for=lambda: [A, B, C])
    leases.merge(beat(B, NOW), NOW)
    for after_ms, nodes in ((FRESH_MS - 1, [A, C]), (FRESH_MS, [A, B, C])):
        [delta] = leases.write(Heartbeat(), NOW + after_ms).broadcast
        applied = ErlangLeases(Atom("erlang@h")).merge(over_the_wire(delta), NOW + after_ms)
        assert applied.changes == [NodeAlive(node) for node in nodes]
    assert list(leases.snapshot(NOW + 100, python=False)) == [dict.fromkeys((A, B, C), NOW + 100)]


def test_a_heartbeat_counts_within_the_limits_of_the_erlang_library_and_an_old_one_costs_no_other() -> None:
    leases = ErlangLeases(A)
    delta = {A: NOW, Atom("dead@h"): NOW - TTL_MS - 1, B: NOW - TTL_MS, C: NOW + SKEW_MS}
    assert leases.merge(delta, NOW).changes == [NodeAlive(B), NodeAlive(C)]
    assert leases.alive(A) and B in next(leases.snapshot(NOW, python=False))
    assert leases.merge({}, NOW + 1).changes == [NodeDead(B)]


@pytest.mark.parametrize("value", [NOW, (Atom("alive"),), (Atom("alive"), 1.5), (Atom("dead"), NOW), ("alive", NOW)])
def test_only_a_heartbeat_makes_a_member(value: Any) -> None:
    tag, _, dots = beat(B, NOW)[B]
    applied = ErlangLeases(A).merge({B: (tag, value, dots)}, NOW)
    assert applied.changes == [] and applied.refused == {"invalid_value": 1}


def test_other_signs_of_life_keep_a_late_member_but_revive_nobody() -> None:
    leases = ErlangLeases(A)
    leases.merge(beat(B, NOW), NOW)
    assert not leases.is_late(B, NOW + 1000)
    for wall in range(NOW + 3000, NOW + 20_000, 1000):
        assert leases.is_late(B, wall)
        leases.vouch(B, wall)
        assert leases.tidy(wall).changes == []
    assert leases.tidy(wall + TTL_MS).changes == [NodeDead(B)]
    leases.vouch(B, wall + TTL_MS)
    assert not leases.alive(B)
