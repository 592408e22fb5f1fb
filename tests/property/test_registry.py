"""The registry, leases and searches among simulated nodes: splits, deaths, returns, lost messages."""

from __future__ import annotations

import random
from itertools import count
from typing import Any

import pytest

from barrel_p2p import exit, receive, spawn
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.node_leases import REMEMBER_MS, Heard, NodeLeases, Tick
from barrel_p2p.registry import search
from barrel_p2p.term.codec import decode, encode
from barrel_p2p.term.types import Atom, Pid
from barrel_p2p.testing.world import World
from harness.names import LABELS, STATES, nth
from harness.random_faults import LOSSY, write_during_faults
from harness.samples import seeds

NAMES = [LABELS["japanese"], LABELS["module"], LABELS["uuid"]]
LEASE = 1000


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(7, for_release=20))
def test_after_splits_deaths_and_returns_all_nodes_know_what_is_offered_and_nothing_else(seed: int) -> None:
    world = World(seed, network=LOSSY)
    offers: dict[Atom, dict[Any, Pid]] = {}

    def app(node):
        offers[node.name] = {}

    def write(node):
        name, ours = world.rng.choice(NAMES), offers[node.name]
        if name not in ours:
            ours[name] = spawn(receive)
            node.registry.register(name, ours[name], STATES["record"])
        elif world.rng.randrange(2):
            del ours[name]
            node.registry.unregister(name)
        else:
            exit(ours.pop(name), Atom("boom"))

    def check(hosts):
        for host in hosts:
            assert host.node.members() == [other.name for other in hosts]
            for name in NAMES:
                expected = {other.name: offers[other.name][name] for other in hosts if name in offers[other.name]}
                assert {found.node: found.pid for found in host.node.registry.lookup(name)} == expected

    world.play(lambda _: write_during_faults(world, app, write, check))


# --- leases -----------------------------------------------------------------------------------------------------------

A, B, C = Atom("a@h"), Atom("b@h"), Atom("c@h")
NOW = 1_795_337_344_000


def test_a_dead_node_is_not_woken_by_old_words_and_comes_back_with_a_new_one() -> None:
    alice, bob = NodeLeases(A, lease_ms=LEASE), NodeLeases(B, lease_ms=LEASE)
    bob.write(Tick(0, beat=True), NOW)
    word = bob.heartbeats()
    assert alice.write(Heard(word), NOW).changes == [NodeAlive(B)]
    downs = [change for _ in range(10) for change in alice.write(Tick(100, beat=False), NOW).changes]
    assert downs == [NodeDead(B)] and not alice.alive(B)
    assert alice.write(Heard(word), NOW).changes == [] and not alice.alive(B)
    bob.write(Tick(0, beat=True), NOW)
    assert alice.write(Heard(bob.heartbeats()), NOW).changes == [NodeAlive(B)]
    for _ in range(REMEMBER_MS // 500 + 3):
        alice.write(Tick(500, beat=False), NOW)
    assert alice.write(Heard(word), NOW).changes == [NodeAlive(B)], "long forgotten, and what says it is as old"


def test_who_slept_takes_nobody_for_dead() -> None:
    alice, bob = NodeLeases(A, lease_ms=LEASE), NodeLeases(B, lease_ms=LEASE)
    bob.write(Tick(0, beat=True), NOW)
    alice.write(Heard(bob.heartbeats()), NOW)
    assert alice.write(Tick(3_600_000, beat=True), NOW + 3_600_000).changes == [] and alice.alive(B)


def test_a_wall_clock_that_went_back_costs_nothing() -> None:
    alice, bob = NodeLeases(A, lease_ms=LEASE), NodeLeases(B, lease_ms=LEASE)
    bob.write(Tick(0, beat=True), NOW)
    alice.write(Heard(bob.heartbeats()), NOW)
    again = NodeLeases(B, lease_ms=LEASE)  # bob restarts, an hour earlier
    [copy] = alice.snapshot(NOW, python=True)
    again.merge(copy, NOW - 3_600_000)
    again.write(Tick(0, beat=True), NOW - 3_600_000)
    alice.write(Tick(500, beat=False), NOW)
    alice.write(Heard(again.heartbeats()), NOW)
    assert alice.write(Tick(500, beat=False), NOW).changes == [] and alice.alive(B)


def test_who_has_an_erlang_neighbour_broadcasts_what_the_others_told() -> None:
    alice, bob, carol = (NodeLeases(name, lease_ms=LEASE) for name in (A, B, C))
    alice.write(Tick(0, beat=True), NOW)
    bob.write(Heard(alice.heartbeats()), NOW)
    [delta] = bob.write(Tick(0, beat=True, broadcast=True), NOW).broadcast
    assert carol.merge(decode(encode(delta)), NOW).changes == [NodeAlive(B), NodeAlive(A)]
    [delta] = carol.write(Tick(0, beat=True, broadcast=True), NOW).broadcast
    assert list(delta) == [C], "what a broadcast told is not told again by one"
    assert bob.write(Tick(0, beat=True), NOW).broadcast == []


# --- searches ---------------------------------------------------------------------------------------------------------


def look_up(seed: int, nodes: int = 30, silent: int = 0, lossy: int = 0) -> tuple[list[Any], int]:
    """One user of a random graph looks for what one node of it has: what was found, and how many asked."""
    rng = random.Random(seed)
    names = [Atom(f"n{number:02}@h") for number in range(nodes)]
    graph: dict[Atom, set[Atom]] = {name: set() for name in names}
    for number, name in enumerate(names[1:], 1):
        for other in rng.sample(names[:number], min(3, number)):
            graph[name].add(other)
            graph[other].add(name)
    machines = {name: search.Search(name, rng=rng, new_ref=count().__next__) for name in names}
    owner = names[-1]
    pid = Pid(owner, 1, 0, 1)
    mute = set(rng.sample(names[1:-1], silent))
    wire: list[tuple[Atom, Any]] = [(names[0], search.SearchStarted(1, nth(seed, LABELS), sorted(graph[names[0]])))]
    timers: dict[tuple[Atom, int], float] = {}
    found: list[Any] = []
    now, asks = 0.0, 0
    while wire or timers:
        if wire:
            name, event = wire.pop(rng.randrange(min(3, len(wire))))
        else:
            (name, number), now = min(timers.items(), key=lambda item: item[1])
            del timers[name, number]
            event = search.TimerFired(number)
        if name in mute:
            continue
        for action in machines[name].handle(event, now=now):
            match action:
                case search.Ask(ask, peer, request):
                    asks += 1
                    here = (owner, pid) if peer == owner else None
                    reply_to = (name, ask)
                    wire.append((peer, search.Requested(name, request, reply_to, here, sorted(graph[peer]))))
                case search.Reply((to, ask), answer):
                    if rng.randrange(100) >= lossy:
                        wire.append((to, search.Answered(ask, None if isinstance(answer, str) else answer)))
                case search.Found(_, where):
                    found.append(where)
                case search.StartTimer(number, at):
                    timers[name, number] = at
                case search.StopTimer(number):
                    timers.pop((name, number), None)
    assert all(machine.serving == 0 and not machine._searches and not machine.asks for machine in machines.values())
    return found, asks


@pytest.mark.slow
def test_a_search_ends_once_and_mostly_finds_what_is_near() -> None:
    hits = 0
    for seed in range(200):
        found, asks = look_up(seed)
        assert len(found) == 1 and asks <= 30 * 12, seed
        hits += found[0] is not None
    assert hits > 190


@pytest.mark.slow
def test_a_search_ends_whoever_is_silent_and_whatever_is_lost() -> None:
    hits = 0
    for seed in range(200):
        found, _ = look_up(seed, silent=6, lossy=20)
        assert len(found) == 1, seed
        hits += found[0] is not None
    assert hits > 120
