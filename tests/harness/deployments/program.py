"""The program that each node of a history runs."""

from __future__ import annotations

from collections import Counter
from typing import Any

from barrel_p2p import Node, Pid, receive, send, spawn
from barrel_p2p.testing.world import World
from harness.deployments.ledger import HOT_KEYS, Ledger, Write
from harness.replication.replicas import Tally

RARE = ("rare map", "rare file", "rare counter")  # Only three members and the clients open these.
PERSISTENT = ("file", "rare file")
MAPS = ("map", "rare map", *PERSISTENT)
COUNTERS = ("counter", "rare counter")
VOLATILE = ("map", "rare map", *COUNTERS)


class Run:
    """One run of the program. A version without ``persists`` keeps all its maps in memory.

    Attributes:
        sessions: Its processes by name. Each is a service, and a member of the group.
        told: What the events add up to, in the form of ``tables``.
    """

    def __init__(self, node: Node, world: World, ledger: Ledger, *, has_rare: bool, persists: bool) -> None:
        self._world = world
        self._rng = world.rng
        self._ledger = ledger
        self._past_values: set[int | None] = set()
        self.node = node
        self.number = next(ledger.numbers)
        left_out = () if has_rare else RARE
        on_disk = PERSISTENT if persists else ()
        self.maps = {name: node.maps.open(name, persist=name in on_disk) for name in MAPS if name not in left_out}
        self.counters = {name: node.replicate(name, Tally()) for name in COUNTERS if name not in left_out}
        self.sessions: dict[Any, Pid] = {}
        self.told: dict[str, Any] = {}
        spawn(self._watch)
        self._begin_session(self.number)  # This one lasts as long as the run.

    def tables(self) -> dict[str, Any]:
        registry = self.node.registry
        tables: dict[str, Any] = {name: dict(copy) for name, copy in self.maps.items()}
        tables["registry"] = {(name, service.node) for name in registry.list() for service in registry.lookup(name)}
        tables["group"] = Counter(self.node.groups.members("online"))
        return tables

    # --- writing ------------------------------------------------------------------------------------------------------

    def act(self, times: int) -> None:
        weights = {self._write: 6, self._toggle_session: 2, self._increment: 1, self._broadcast: 1}
        for action in self._rng.choices(list(weights), list(weights.values()), k=times):
            action()

    def _write(self) -> None:
        name = self._rng.choice(list(self.maps))
        copy = self.maps[name]
        number = next(self._ledger.numbers)
        present = list(copy) or [0]
        key = self._rng.choice([self._rng.randrange(HOT_KEYS), number, self._rng.choice(present), present[0]])
        # A read that misses would stop the write until the map has caught up, and those writes are the risky ones.
        replaced = copy[key] if key in set(copy) else None
        if replaced is not None and self._rng.random() < 0.6:
            del copy[key]
            written = None
        else:
            copy[key] = number
            written = copy[key]
        self._ledger.wrote(name, key, Write(written, self._world.now, self.number, replaced))

    def _toggle_session(self) -> None:
        name = f"session {self._rng.randrange(6)}"
        if name in self.sessions:
            send(self.sessions.pop(name), "end")
        elif self.node.registry.lookup_local(name) is None:
            self._begin_session(name)

    def _begin_session(self, name: Any) -> None:
        pid = self.sessions[name] = spawn(receive)
        self.node.registry.register(name, pid)
        self.node.groups.join("online", pid)

    def _increment(self) -> None:
        name = self._rng.choice(list(self.counters))
        self.counters[name].write(self.number)
        self._ledger.counts[name][self.number] = self.counters[name].state[self.number]

    def _broadcast(self) -> None:
        number = next(self._ledger.numbers)
        self.node.gossip.broadcast("news", number)
        self._ledger.broadcasts[number] = self.number

    # --- events -------------------------------------------------------------------------------------------------------

    async def _watch(self) -> None:
        for source in [*self.maps.values(), self.node.registry]:
            source.subscribe()
        self.node.gossip.subscribe("news")
        self.node.groups.monitor("online")
        self.told = self.tables()
        while True:
            self._note(await receive())

    def _note(self, event: Any) -> None:
        match event:
            case ("barrel_p2p_map", name, ("put", key, value)):
                before = self.told[name].get(key)
                if value != before and value in self._past_values:
                    self._ledger.report("passing resurrection", f"{name}[{key}] on {self.node.name}")
                self._past_values.add(before)
                self.told[name][key] = value
            case ("barrel_p2p_map", name, ("remove", key)):
                self._past_values.add(self.told[name].pop(key, None))
            case ("barrel_p2p_service_event", ("service_registered", name, node)):
                self.told["registry"].add((name, node))
            case ("barrel_p2p_service_event", (_, name, node, *_)):
                self.told["registry"].discard((name, node))
                if {self.number, name} <= self._ledger.healthy:
                    self._ledger.report("hidden service", f"of {node} on {self.node.name}")
            case ("plumtree_broadcast", (_, number)):
                self._ledger.heard(number, self.node.name, self.number)
            case (_, "join", "online", pids):
                self.told["group"] += Counter(pids)
            case (_, "leave", "online", pids):
                self.told["group"] -= Counter(pids)
