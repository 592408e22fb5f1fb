"""Joins the writes of a busy node to one map into few deltas, while they wait in the ``Pacer``.

A write joins only the latest broadcast that waits, and never replaces an entry there. So other nodes see each write,
and the writes to all maps keep their order. A joined delta is an ordinary one. It leaves as columns,
unless one of its writes has come in the map form.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any

from msgspec import Struct

from barrel_p2p.overlay.pacer import Pacer
from barrel_p2p.replication.columns import write_columns
from barrel_p2p.replication.entry import Entry
from barrel_p2p.replication.wire import (
    ENTRY_BYTES,
    PART_BYTES,
    PART_ENTRIES,
    TOMBSTONE,
    VALUE,
    entry_parts,
    entry_term,
    part_size,
)
from barrel_p2p.term.keys import canonical, term_key, term_map
from barrel_p2p.term.size import weigh

Pair = tuple[Any, Any]
Broadcast = Callable[[Any], None]


class _Delta(Struct, eq=False):
    """A delta that may wait. A call broadcasts it.

    Attributes:
        pairs: The entries, or their pairs in the map form, by the ``term_key`` of their keys.
        extras: The parts that aren't entries, such as the reason why services have ended. They apply to all tombstones.
            None: there is no tombstone, or the map has no extras.
    """

    broadcast: Broadcast
    pairs: dict[Hashable, Any]
    size: int
    extras: list[Pair] | None = None

    def __call__(self) -> None:
        parts = list(self.pairs.values())
        if tuple in map(type, parts) or not parts:
            pairs = [part if type(part) is tuple else (part.key, entry_term(part)) for part in parts]
            self.broadcast(term_map([*pairs, *(self.extras or ())]))
        else:
            self.broadcast(write_columns(parts))

    def has_room(self, entries: int, size: int) -> bool:
        return len(self.pairs) + entries <= PART_ENTRIES and self.size + size <= PART_BYTES

    def takes(self, later: _Delta) -> bool:
        if later.broadcast is not self.broadcast or not self.pairs.keys().isdisjoint(later.pairs):
            return False
        if not self.has_room(len(later.pairs), later.size):
            return False
        return self.extras is None or later.extras is None or canonical(self.extras) == canonical(later.extras)

    def take(self, later: _Delta) -> None:
        self.pairs |= later.pairs
        self.size += later.size
        if later.extras is not None:
            self.extras = later.extras


class Joiner:
    """Joins the deltas of several writes into one broadcast.

    ``broadcast`` gets each delta when it leaves.
    """

    def __init__(self, pacer: Pacer, broadcast: Broadcast) -> None:
        self._pacer = pacer
        self._broadcast = broadcast

    def join(self, entry: Entry) -> bool:
        """Add an entry to a delta that waits anyway. Return whether there is one with room."""
        last, size = self._pacer.last, part_size(entry)
        if type(last) is not _Delta or last.broadcast is not self._broadcast:
            return False
        if entry.index in last.pairs or not last.has_room(1, size):
            return False
        last.pairs[entry.index] = entry
        last.size += size
        self._pacer.grow(size)
        return True

    def keep_place(self) -> None:
        """Let no later write join what waits. The caller has entries that it will add at the end of the turn."""
        self._pacer.seal()

    def add_entries(self, entries: Iterable[Entry]) -> None:
        """Broadcast entries of different keys."""
        for part, size in entry_parts(entries):
            self._add(_Delta(self._broadcast, {entry.index: entry for entry in part}, size))

    def add_delta(self, delta: Mapping[Any, Any]) -> None:
        """Broadcast a delta that this node has made."""
        pairs: dict[Hashable, Pair] = {}
        extras: list[Pair] = []
        has_tombstone = False
        size = 0
        for key, part in delta.items():
            has_tombstone |= part[0] == TOMBSTONE
            if part[0] in (VALUE, TOMBSTONE):
                pairs[term_key(key)] = (key, part)
                size += ENTRY_BYTES + weigh((key, part[1]))
            else:
                extras.append((key, part))
        self._add(_Delta(self._broadcast, pairs, size, extras if has_tombstone else None))

    def _add(self, delta: _Delta) -> None:
        last = self._pacer.last
        if type(last) is _Delta and last.takes(delta):
            last.take(delta)
            self._pacer.grow(delta.size)
        else:
            self._pacer.submit(delta, delta.size)
