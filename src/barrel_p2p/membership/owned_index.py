"""The live entries of an ``OwnedMap`` by their nodes, and the shown ones by their names.

An *index* is the ``term_key`` of a name. No table here is in a cycle, so the garbage collector needn't know them. With
100,000 entries, it would walk over them for 0.2 s.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Hashable
from itertools import chain

from barrel_p2p.replication.entry import Entry, key_of, node_of, stamp_of, value_of
from barrel_p2p.term.codec import untrack
from barrel_p2p.term.keys import is_same_term
from barrel_p2p.term.types import Atom


class OwnedIndex:
    """The index of an ``OwnedMap``.

    Only the methods may change the attributes.

    Attributes:
        of_node: All entries, by node and index.
        shown: The entries that users see, by index. The entries of a name are sorted by node.
        checksums: The sum of the stamps of each node's entries.
    """

    def __init__(self) -> None:
        self.of_node: dict[Atom, dict[Hashable, Entry]] = {}  # until the node's last entry is removed
        self.shown: dict[Hashable, tuple[Entry, ...]] = {}
        self.checksums: dict[Atom, int] = {}  # until the node's last entry is removed

    def add(self, index: Hashable, node: Atom, entry: Entry) -> None:
        """Add or replace an entry. The caller then shows or hides it."""
        entries = self.of_node.get(node)
        if entries is None:
            entries = self.of_node[node] = {}
            self.checksums[node] = 0
        self.checksums[node] += entry.stamp - entries[index].stamp if index in entries else entry.stamp
        entries[index] = entry
        untrack(entries)
        untrack(entry.key)
        untrack(entry.value)

    def add_run(self, indexes: list[Hashable], node: Atom, entries: list[Entry]) -> bool:
        """``add`` and ``show`` new entries of a node, unless one of their names is shown. Return whether it is done."""
        if not self.shown.keys().isdisjoint(indexes):
            return False
        of_node, singles = self.of_node.setdefault(node, {}), list(zip(entries))
        self.checksums[node] = self.checksums.get(node, 0) + sum(map(stamp_of, entries))
        of_node.update(zip(indexes, entries, strict=True))
        self.shown.update(zip(indexes, singles, strict=True))
        containers = chain(singles, map(key_of, entries), map(value_of, entries), (of_node, self.shown))
        deque(map(untrack, containers), maxlen=0)
        return True

    def remove(self, index: Hashable, node: Atom) -> None:
        """Remove an entry. The caller hides it."""
        self.checksums[node] -= self.of_node[node].pop(index).stamp
        if not self.of_node[node]:
            del self.of_node[node], self.checksums[node]

    def show(self, index: Hashable, node: Atom, entry: Entry) -> bool:
        """Return whether users see another value than before."""
        if index not in self.shown:
            self._set(index, (entry,))
            return True
        before, old, after = _split(self.shown[index], node)
        self._set(index, (*before, entry, *after))
        return old is None or not is_same_term(old.value, entry.value)

    def hide(self, index: Hashable, node: Atom) -> bool:
        """Return whether the entry was shown."""
        before, old, after = _split(self.shown.get(index, ()), node)
        if old is None:
            return False
        if before or after:
            self._set(index, before + after)
        else:
            del self.shown[index]
        return True

    def _set(self, index: Hashable, entries: tuple[Entry, ...]) -> None:
        untrack(entries)
        self.shown[index] = entries
        untrack(self.shown)

    def first_of(self, node: Atom, index: Hashable) -> list[Entry]:
        """The shown entries of a name, with that of ``node`` first."""
        entries = self.shown.get(index, ())
        if len(entries) < 2:
            return list(entries)
        before, own, after = _split(entries, node)
        return list(entries) if own is None else [own, *before, *after]


def _split(entries: tuple[Entry, ...], node: Atom) -> tuple[tuple[Entry, ...], Entry | None, tuple[Entry, ...]]:
    """The entries before that of a node, its own, and those after it."""
    at = bisect_left(entries, node, key=node_of)
    if at < len(entries) and entries[at].node == node:
        return entries[:at], entries[at], entries[at + 1 :]
    return entries[:at], None, entries[at:]
