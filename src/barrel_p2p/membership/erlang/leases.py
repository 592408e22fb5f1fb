"""The leases of Erlang nodes: each node renews its lease by heartbeats, and is a member until the lease ends.

The method is that of Gray and Cheriton, "Leases", SOSP 1989, without a server. Each member broadcasts a heartbeat every
two seconds. Every node keeps the latest heartbeat of each member.

Members own partitions, so all nodes must agree who is one. Numbers, messages and rules are therefore those of the
Erlang library:

- A heartbeat is ``#{Node => {value, {alive, EmitMs}, #{{Node, Stamp} => true}}}``. A copy of the state is
  ``#{Node => EmitMs}``.
- A node is a member while ``now - EmitMs <= TTL_MS`` by the wall clock of the observer. Clocks must therefore agree
  within the TTL, less a few heartbeats.
- A heartbeat that is more than ``SKEW_MS`` ahead is refused.

Nodes of this library don't broadcast heartbeats of their own here (``node_leases`` says why). Those with an Erlang
neighbour speak for all living nodes of this library, unless another one has just done so. An Erlang node therefore
takes a killed Python node for dead ``TTL_MS`` later than Python nodes do.

There are four departures from the Erlang library. A key must be the name of a node. A heartbeat must have the dot of
its own node. The number of members is bounded. Other signs of life can keep a lease from ending.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.membership.lease_table import MAX_NODES, LeaseTable, NodeAlive, NodeDead
from barrel_p2p.replication.crdt import Applied
from barrel_p2p.replication.entry import Entry, live_entry
from barrel_p2p.replication.hlc import Clock
from barrel_p2p.replication.wire import Rules, delta_parts, read_entries
from barrel_p2p.term.node_name import is_node_name
from barrel_p2p.term.types import Atom

HEARTBEAT_MS: Final = 2000  # member_heartbeat_ms of the Erlang library
FRESH_MS: Final = 1500  # The minimum interval between two heartbeats on behalf of one node.
TTL_MS: Final = 6000  # member_ttl_ms of the Erlang library
SKEW_MS: Final = 5000  # member_skew_ms of the Erlang library

_ALIVE: Final = Atom("alive")


class Heartbeat(Struct, frozen=True):
    """Renew our lease, and those of the nodes that we speak for. This is due every ``HEARTBEAT_MS``, and when a
    neighbour appears."""


class ErlangLeases(LeaseTable):
    """The members that one node knows::

        applied = leases.write(Heartbeat(), wall_ms)
        leases.members()

    Args:
        clock: The node's clock, which stamps heartbeats.
        speaks_for: Returns the nodes whose leases we renew. None: only our own.
    """

    def __init__(
        self, node: Atom, *, clock: Clock | None = None, speaks_for: Callable[[], Iterable[Atom]] | None = None
    ) -> None:
        self._node = node
        self._max = MAX_NODES  # the simulator lowers it
        self._speaks_for = speaks_for or (lambda: [node])
        self._clock = clock or Clock()
        # An entry stays until its heartbeat is older than ``TTL_MS``.
        self._emitted: dict[Atom, int] = {}  # the latest heartbeat of each other member
        self._rules = Rules(check=_check, max_key_bytes=1100, max_value_bytes=100, max_entries=MAX_NODES)

    def members(self) -> list[Atom]:
        return sorted([self._node, *self._emitted])

    def alive(self, node: Atom) -> bool:
        return node in self._emitted or node == self._node

    def is_late(self, node: Atom, wall_ms: int) -> bool:
        """Whether the next heartbeat of a member is overdue."""
        return wall_ms - self._emitted.get(node, wall_ms) > HEARTBEAT_MS

    def vouch(self, node: Atom, wall_ms: int) -> None:
        """Count another sign of life as the heartbeat that is overdue. So the member stays late until it is heard."""
        if self.is_late(node, wall_ms):
            self._emitted[node] = wall_ms - HEARTBEAT_MS

    def write(self, operation: Heartbeat, wall_ms: int) -> Applied:
        changes = self._expire(wall_ms)
        emitted = self._emitted
        nodes = [node for node in self._speaks_for() if wall_ms - emitted.get(node, 0) >= FRESH_MS]
        beats = [live_entry(node, (_ALIVE, wall_ms), node, self._clock.now(wall_ms)) for node in nodes]
        return Applied(changes=changes, broadcast=list(delta_parts(beats)))

    def merge(self, delta: Any, wall_ms: int) -> Applied:
        """Merge heartbeats, or the copy of another node."""
        if not isinstance(delta, Mapping):
            return Applied(refused={"no_map": 1})
        if len(delta) > self._max:
            return Applied(refused={"too_many": len(delta)})
        named = {key: value for key, value in delta.items() if key.__class__ is Atom and is_node_name(key)}
        emitted = {node: value for node, value in named.items() if value.__class__ is int}
        read = read_entries({node: named[node] for node in named if node not in emitted}, self._rules, wall_ms)
        if len(named) < len(delta):
            read.refuse("bad_key", len(delta) - len(named))
        for entry in read.entries:
            self._clock.update(entry.stamp, wall_ms)
            emitted[entry.key] = entry.value[1]
        changes: list[Any] = []
        for node, emit_ms in emitted.items():
            known = self._emitted.get(node)
            if emit_ms > wall_ms + SKEW_MS:
                read.refuse("future")
            elif node == self._node or emit_ms < wall_ms - TTL_MS:
                continue
            elif known is not None:
                self._emitted[node] = max(emit_ms, known)
            elif len(self._emitted) < self._max:
                self._emitted[node] = emit_ms
                changes.append(NodeAlive(node))
            else:
                read.refuse("too_many")
        return Applied(changes=changes + self._expire(wall_ms), refused=read.refused)

    def _expire(self, wall_ms: int) -> list[Any]:
        dead = [node for node, emit_ms in self._emitted.items() if wall_ms - emit_ms > TTL_MS]
        for node in dead:
            del self._emitted[node]
        return [NodeDead(node) for node in dead]

    def snapshot(self, wall_ms: int, *, python: bool) -> Iterator[Any]:
        """``#{Node => EmitMs}``. The leases that we renew count as renewed now."""
        copy = dict.fromkeys(self._speaks_for(), wall_ms)
        for node, emit_ms in self._emitted.items():
            if wall_ms - emit_ms <= TTL_MS:
                copy.setdefault(node, emit_ms)
        yield copy

    def tidy(self, wall_ms: int) -> Applied:
        return Applied(changes=self._expire(wall_ms))


def _check(entry: Entry) -> str | None:
    if entry.node is None:
        return "tombstone"  # a lease ends by itself
    if entry.node != entry.key or entry.more:
        return "foreign_dot"
    value = entry.value
    if value.__class__ is not tuple or len(value) != 2 or value[1].__class__ is not int:
        return "invalid_value"
    return None if value[0].__class__ is Atom and value[0] == "alive" else "invalid_value"
