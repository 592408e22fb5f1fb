"""Old writers and old tombstones cost no work, and are forgotten by the same rules as if they did."""

from __future__ import annotations

from functools import reduce
from operator import itemgetter
from random import Random

import pytest

from barrel_p2p.replication.crdt import FORGOTTEN_AT_ONCE
from barrel_p2p.replication.entry import join, live_entry, tombstone
from barrel_p2p.replication.hlc import DAY, HOUR, pack
from barrel_p2p.replication.ormap import ORMap
from barrel_p2p.replication.wire import Rules, delta_term, read_entries
from barrel_p2p.term.types import Atom
from harness.costs import work_of
from harness.samples import seeds

MEMBERS = [Atom(f"n{number}@h") for number in range(6)]
CLIENTS = [Atom(f"client-{number:032x}@h") for number in range(600)]


@pytest.mark.parametrize("seed", seeds(50, for_release=5000))
def test_a_key_keeps_the_writers_of_its_last_day_and_always_a_second_one(seed: int) -> None:
    rng = Random(seed)
    writes = [(rng.choice(MEMBERS), rng.randrange(1, 9) * 12 * HOUR) for _ in range(rng.randrange(1, 8))]
    latest = dict(sorted(writes, key=itemgetter(1)))
    ranked = sorted(latest, key=lambda node: (latest[node], node), reverse=True)
    expected = {node: stamp for node, stamp in latest.items() if node in ranked[:2] or stamp >= latest[ranked[0]] - DAY}

    entries = [live_entry("key", 1, node, stamp) for node, stamp in writes]
    middle = rng.randrange(len(entries))
    halves = [reduce(join, half) for half in (entries[:middle], entries[middle:]) if half]
    assert reduce(join, halves).dots() == expected

    with_all_dots = live_entry("key", 1, ranked[0], latest[ranked[0]])
    with_all_dots.more = {node: latest[node] for node in ranked[1:]} or None
    (read,) = read_entries(delta_term([with_all_dots]), Rules(), wall_ms=10 * 86_400_000).entries
    assert read.dots() == expected, "as from an earlier release or its file"


@pytest.mark.parametrize("seed", seeds(20, for_release=2000))
def test_a_collection_removes_exactly_the_tombstones_that_are_due(seed: int) -> None:
    rng = Random(seed)
    ormap = ORMap(writer=itemgetter(1))

    def stamp() -> int:
        return pack(rng.randrange(8000), rng.randrange(2))

    for _ in range(10):
        for _ in range(rng.randrange(20)):
            key = (rng.randrange(4), rng.choice(MEMBERS[:2] + CLIENTS[:2]))
            ormap.store(tombstone(key, stamp()) if rng.random() < 0.8 else live_entry(key, 1, key[1], stamp()))
        before, hard = stamp(), stamp() // 2
        stable = {node: stamp() for node in MEMBERS} | {None: before}
        horizons = {entry.key: max(hard, min(before, stable.get(entry.key[1], before))) for entry in ormap.removals}
        due = {entry.key for entry in ormap.removals if entry.stamp < horizons[entry.key]}
        assert {entry.key for entry in ormap.collect(before, stable.__getitem__, hard)} == due
        assert {entry.key for entry in ormap.removals} == horizons.keys() - due


@pytest.mark.parametrize("apart_ms", [0, 1000])
@pytest.mark.parametrize("owners", [None, MEMBERS, CLIENTS], ids=["a map", "members", "clients"])
def test_tombstones_that_must_wait_cost_a_collection_nothing(owners: list[Atom] | None, apart_ms: int) -> None:
    def calls(count: int) -> int:
        ormap = ORMap(writer=owners and itemgetter(1))
        for number in range(count):
            ormap.remove((number, owners and owners[number % len(owners)]), pack(500 + number * apart_ms))
        before = pack(499) if owners is CLIENTS else pack(10**9)
        ormap.collect(before, lambda _: pack(499), hard=0)
        return work_of(lambda: ormap.collect(before, lambda _: pack(499), hard=0)).calls

    assert calls(600) == calls(6)


def test_a_collection_goes_on_where_the_last_one_had_to_stop() -> None:
    ormap = ORMap()
    for number in range(FORGOTTEN_AT_ONCE + 5):
        ormap.remove(number, pack(1))
    assert [len(ormap.collect(pack(2), lambda _: pack(2), 0)) for _ in range(3)] == [FORGOTTEN_AT_ONCE, 5, 0]


def test_a_key_that_comes_and_goes_leaves_no_trace_in_the_order_of_tombstones() -> None:
    ormap = ORMap()
    for second in range(200):
        ormap.remove("key", pack(second * 2000))
    assert len(ormap._queues[None]._seconds) <= 3
