"""Which nodes have a map open. With this table, the copies of a map find each other without asking every member.

It is an ``OwnedMap`` on all nodes, with two kinds of entries::

    {Map, Node} => Creation                 the node has this map open
    {Map, Node} => {Creation, TtlMs}        likewise, with ``ttl_ms``; 0.13.0 accepts and ignores that
    {0, Node}   => {Creation, Count}        the node has Count maps open

The count tells a member without the map from a member of which we don't know: its entries are still under way, or it
runs Erlang. A member publishes its count when it first sees an entry, so a cluster without maps pays nothing.

A CRDT of the program counts as a map here. It is listed under a number, because any atom may be the name of a map.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.owned_map import EntryChanged
from barrel_p2p.membership.peer import State
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.replication.expiry import MAX_TTL_MS
from barrel_p2p.replication.map_state import MapFull, Put, Remove
from barrel_p2p.term.keys import key_hash
from barrel_p2p.term.types import Atom

HOLDERS: Final = Atom(Feature.HOLDERS.value)  # the replicated instance
COUNT: Final = 0


class Everywhere(Struct, frozen=True):
    """The name of a state that every member has. The table doesn't list it, so it costs no message."""

    label: str


Name = Atom | int | Everywhere


class Holders:
    """The table as one node knows it. ``notify`` hears of each entry that comes or goes."""

    def __init__(
        self,
        context: ServiceContext,
        overlay: Overlay,
        membership: Membership,
        notify: Callable[[Sequence[EntryChanged]], None],
    ) -> None:
        self._context = context
        self._overlay = overlay
        self._table = membership.table
        self.entries, self._replica = membership.open_table(
            HOLDERS,
            self._changed,
            is_name=lambda name: type(name) in (Atom, int),
            is_valid=lambda value, *_: all(type(n) is int for n in (value if type(value) is tuple else [value])),
            share=context.options.max_share_bytes,
        )
        self._notify = notify
        self._count = 0
        self._is_in_use = False

    def add(self, name: Name, ttl_ms: int | None) -> None:
        creation = self._context.creation
        self._count += 1
        with suppress(MapFull):  # the count then doesn't fit, so other nodes ask this one
            self._replica.write(Put(name, creation if ttl_ms is None else (creation, ttl_ms)))
        self._publish_count()

    def remove(self, name: Name) -> None:
        self._count -= 1
        self._replica.write(Remove(name))
        self._publish_count()

    def _publish_count(self) -> None:
        if not self._context.is_client:
            with suppress(MapFull):
                self._replica.write(Put(COUNT, (self._context.creation, self._count)))

    def _changed(self, changes: Sequence[EntryChanged]) -> None:
        if not self._is_in_use:
            self._is_in_use = True
            self._context.call_soon(self._publish_count)
        self._notify(changes)

    def of(self, name: Name) -> list[Atom]:
        """The other living nodes that are known to have a map open."""
        if isinstance(name, Everywhere):  # A new neighbour is known before its lease.
            members = dict.fromkeys([*self._overlay.active, *self._table.members()])
            return [node for node in members if node != self._context.name]
        return [entry.key[1] for entry in self.entries.shown(name) if entry.node != self._context.name]

    def has_open(self, node: Atom, name: Name) -> bool:
        """Whether the incarnation of a node that has the lease is known to have a map open."""
        entry = self.entries.state.map.entry((name, node))
        return entry is not None and _parts_of(entry.value)[0] == self._table[node].lease_creation

    def ttls(self, name: Name) -> dict[Atom, int | None]:
        """The ``ttl_ms`` of each living member that has a map open."""
        ttls = {entry.key[1]: _parts_of(entry.value)[1] for entry in self.entries.shown(name)}
        return {node: ttl_ms for node, ttl_ms in ttls.items() if not self._table[node].is_client}

    def longest_ttl(self, name: Name) -> int | None:
        """Members without the option don't count, because those of 0.13.0 can't have it."""
        return max(filter(None, self.ttls(name).values()), default=None)

    def lost(self, name: Name) -> list[Atom]:
        """The members that had a map open when they died or were cut off."""
        if isinstance(name, Everywhere):
            return []
        dead = [node for node in self.entries.hidden_nodes() if name in self.entries.of_node(node)]
        return [node for node in dead if not self._table[node].is_client and self._table[node].state is not State.ENDED]

    def is_unknown(self, node: Atom) -> bool:
        """Whether a node may have other maps than the table says."""
        entry = self.entries.state.map.entry((COUNT, node))
        return entry is None or entry.value != (self._table[node].creation, len(self.entries.of_node(node)) - 1)


def _parts_of(value: Any) -> tuple[Any, int | None]:
    """The creation and the ``ttl_ms`` in the entry of a map."""
    match value:
        case (creation, ttl_ms, *_) if 0 < ttl_ms <= MAX_TTL_MS:
            return creation, ttl_ms
    return value, None


def number_of_type(name: Atom) -> int:
    """The name of a program's own CRDT in the table."""
    return COUNT + 1 + key_hash(name)


def partners(node: Atom, others: Sequence[Atom]) -> list[Atom]:
    """The parent and the children of a node in a tree of all holders.

    The tree is a treap (Seidel and Aragon, "Randomized Search Trees", 1996): sorted by name, with the lowest hash on
    top. All nodes compute the same tree, its depth is logarithmic, and a new holder changes only a few of its edges.
    """
    parent: list[Atom] = []
    below = sorted([node, *others], key=key_hash)
    while (top := below.pop(0)) != node:
        parent, below = [top], [other for other in below if (other < top) == (node < top)]
    return parent + [other for other in below if other < node][:1] + [other for other in below if other > node][:1]
