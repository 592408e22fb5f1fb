"""A few replicas of one map and a network between them that loses, doubles, reorders and splits.

Everything follows from a seed. ``run`` plays a schedule, heals the network and lets the replicas compare. Then
all must be equal, and each key must have the value that was written last.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator
from itertools import combinations, permutations
from typing import Any

from barrel_p2p.replication.crdt import Applied
from barrel_p2p.replication.map_state import HARD_HORIZONS, MapState, Put, Remove
from barrel_p2p.replication.replica import Replica
from barrel_p2p.replication.replica_events import (
    AwaitDrain,
    Broadcast,
    BroadcastReceived,
    DirectReceived,
    Drained,
    Event,
    PeerDown,
    PeerUp,
    SendTo,
    WriteAsked,
)
from barrel_p2p.support.machine import TimerFired
from barrel_p2p.term.codec import decode, encode
from barrel_p2p.term.types import Atom
from harness.names import NAMES
from harness.replication.contents import value_of
from harness.shifts import shifted

TTL_MS = 1000
KEYS: list[Any] = [1, 1.0, True, NAMES["cyrillic"], Atom(NAMES["cyrillic"]), (1, [2.0])]


class ReplicaWorld:
    """Some replicas. Of 100 messages, ``lossy`` vanish and ``doubled`` come twice."""

    def __init__(self, seed: int, *, nodes: int = 3, lossy: int = 20, doubled: int = 10, steps: int = 120) -> None:
        self.rng = random.Random(shifted(seed))
        self.wall = 1_795_337_344_000
        self.steps, self.lossy, self.doubled = steps, lossy, doubled
        self.names = [Atom(f"n{number}@h") for number in range(nodes)]
        self.skew = {name: self.rng.randrange(-100, 100) for name in self.names}
        self.states: dict[Atom, MapState] = {}
        self.replicas: dict[Atom, Replica] = {}
        self.collected = 0
        self.story: list[str] = []
        self.wire: list[tuple[Atom, Event, str]] = []
        self.links: set[tuple[Atom, Atom]] = set()
        self.writes: dict[int, list[tuple[int, bool, str, Any]]] = {number: [] for number in range(len(KEYS))}
        for name in self.names:
            self.states[name] = MapState(name, self.time(name), tombstone_ttl_ms=TTL_MS)
            self.replicas[name] = Replica(name, self.states[name], rng=self.rng)
        self.wall += HARD_HORIZONS * TTL_MS + 1000  # by now nobody is too young to be believed
        self.begun = self.wall
        self.now = 0.0
        for one, other in combinations(self.names, 2):  # a removal waits for those one has heard of; all have
            self.join(one, other)

    def time(self, name: Atom) -> int:
        return self.wall + self.skew[name]

    def tell(self, name: Atom, event: Event) -> None:
        if isinstance(event, (BroadcastReceived, DirectReceived)):
            event = encoded(event)
        for action in self.replicas[name].handle(event, now=self.now, wall_ms=self.time(name)):
            if isinstance(action, Broadcast):
                for other in self.names:
                    if other != name:
                        self.post(name, other, BroadcastReceived(action.payload))
            elif isinstance(action, SendTo):
                self.post(name, action.peer, DirectReceived(name, action.message))
            elif isinstance(action, AwaitDrain):
                self.wire.append((name, Drained(action.peer), "drained"))

    def post(self, name: Atom, other: Atom, event: Event) -> None:
        if (name, other) in self.links:
            self.wire.append((other, event, f"{name} -> {other}: {event!r:.150}"))

    # --- what may happen ----------------------------------------------------------------------------------------------

    def write(self) -> None:
        name = self.rng.choice(self.names)
        number = self.rng.randrange(len(KEYS))
        key = KEYS[number]
        put = self.rng.random() < 0.5
        value = len(self.story)
        self.tell(name, WriteAsked(Put(key, value) if put else Remove(key)))
        stamp = self.states[name].map.stamp_of(key)
        assert value_of(self.states[name].map, key) == (value if put else None), f"{name} wrote {key!r} in vain"
        self.writes[number].append((stamp, put, name if put else "", value if put else None))
        self.story.append(f"{name} {'puts' if put else 'removes'} {key!r} {value} at {stamp >> 32}.{stamp & 0xFFFF}")

    def deliver(self) -> None:
        if not self.wire:
            return
        number = self.rng.randrange(min(len(self.wire), 5))
        name, event, text = self.wire[number]
        chance = self.rng.randrange(100)
        if isinstance(event, Drained) or chance >= self.doubled:
            del self.wire[number]
        if not isinstance(event, Drained) and chance >= 100 - self.lossy:
            self.story.append(f"lost {text}")
            return
        self.story.append(text)
        self.tell(name, event)

    def link(self) -> None:
        one, other = self.rng.sample(self.names, 2)
        if (one, other) in self.links:
            self.links -= {(one, other), (other, one)}
            self.story.append(f"{one} and {other} part")
            self.tell(one, PeerDown(other))
            self.tell(other, PeerDown(one))
        else:
            self.join(one, other)

    def join(self, one: Atom, other: Atom) -> None:
        self.links |= {(one, other), (other, one)}
        self.story.append(f"{one} and {other} meet")
        self.tell(one, PeerUp(other, python=True))
        self.tell(other, PeerUp(one, python=True))

    def tick(self) -> None:
        self.tell(self.rng.choice(self.names), TimerFired("anti_entropy"))

    def tidy(self) -> None:
        for name in self.names:
            before = self.states[name].map.tombstones
            self.tell(name, TimerFired("tidy"))
            self.collected += before - self.states[name].map.tombstones
            self.story.append(f"{name} tidies {before} -> {self.states[name].map.tombstones}")

    def settle(self) -> None:
        """For once all goes well between those that are connected."""
        lossy, doubled, self.lossy, self.doubled = self.lossy, self.doubled, 0, 0
        self.story.append("--- settling")
        for _ in range(2):
            self.compare(sorted(self.links))
        self.lossy, self.doubled = lossy, doubled

    def wait(self) -> None:
        if self.wall - self.begun < (HARD_HORIZONS - 3) * TTL_MS:
            span = self.rng.choice([1, 10, 400, 1500])
            self.wall += span
            self.now += span / 5  # faster than the wall, for tombstones live for a second here

    # --- the play -----------------------------------------------------------------------------------------------------

    def run(self) -> None:
        for _ in range(self.steps):
            act = self.rng.choices(
                [self.write, self.deliver, self.link, self.tick, self.tidy, self.wait, self.settle],
                [20, 60, 4, 8, 6, 6, 3],
            )[0]
            act()
        self.heal()
        self.check()

    def heal(self) -> None:
        self.lossy = self.doubled = 0
        self.story.append("--- healed")
        for one, other in combinations(self.names, 2):
            if (one, other) not in self.links:
                self.join(one, other)
        for _ in self.names:
            self.now += 60
            self.compare(permutations(self.names, 2))

    def compare(self, pairs: Iterable[tuple[Atom, Atom]]) -> None:
        for one, other in pairs:
            self.tell(one, PeerUp(other, python=True))
            self.drain()

    def drain(self) -> None:
        for _ in range(10_000):
            if not self.wire:
                return
            name, event, text = self.wire.pop(0)
            self.story.append(text)
            self.tell(name, event)
        raise AssertionError("the replicas never stop talking")

    def check(self) -> None:
        roots = {name: state.root() for name, state in self.states.items()}
        assert len(set(roots.values())) == 1, f"not equal: {roots}"
        for number, key in enumerate(KEYS):
            last = max(self.writes[number], default=(0, False, "", None))
            for name, state in self.states.items():
                found = value_of(state.map, key)
                assert found == last[3], f"{name} has {found!r} for {key!r}, last written was {last}"


class Longest:
    """The longest text that anybody wrote: as careless as a user's type may be."""

    def __init__(self) -> None:
        self.value: Any = ""

    def write(self, text: Any, wall_ms: int) -> Applied:
        if text == "forbidden":
            raise ValueError("not this")
        applied = self.merge(text, wall_ms)
        applied.broadcast = [text]
        return applied

    def merge(self, text: Any, wall_ms: int) -> Applied:
        if len(text) <= len(self.value):
            return Applied()
        self.value = text
        return Applied(changes=[text])

    def merge_custom(self, term: Any, wall_ms: int) -> Applied:
        raise RuntimeError("nobody sends this")

    def snapshot(self, wall_ms: int, *, python: bool) -> Iterator[Any]:
        yield self.value

    def tidy(self, wall_ms: int) -> Applied:
        return Applied()

    def comparable(self) -> None:
        return None


class Tally(dict[int, int]):
    """A grow-only counter. Each writer passes a number of its own to ``write``."""

    def write(self, writer: int, wall_ms: int) -> Applied:
        self[writer] = self.get(writer, 0) + 1
        return Applied(broadcast=[{writer: self[writer]}])

    def merge(self, delta: Any, wall_ms: int) -> Applied:
        for writer, count in delta.items():
            self[writer] = max(count, self.get(writer, 0))
        return Applied()

    def merge_custom(self, term: Any, wall_ms: int) -> Applied:
        return Applied()

    def snapshot(self, wall_ms: int, *, python: bool) -> Iterator[Any]:
        yield dict(self)

    def tidy(self, wall_ms: int) -> Applied:
        return Applied()

    def comparable(self) -> None:
        return None


def encoded(event: Any) -> Event:
    """The event after its term went over the wire."""
    if isinstance(event, BroadcastReceived):
        return BroadcastReceived(decode(encode(event.payload)))
    return DirectReceived(event.peer, decode(encode(event.message)))
