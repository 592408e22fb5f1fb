"""Tombstones in the order of their stamps, so that a collection looks only at what it removes."""

from __future__ import annotations

from collections.abc import Hashable
from heapq import heappop, heappush
from itertools import islice
from math import inf
from typing import Final

from barrel_p2p.replication.entry import Entry
from barrel_p2p.support.tables import remove_inner

SECOND_SHIFT: Final = 32 + 10  # turns a stamp into units of 1024 ms


class TombstoneQueue:
    """Tombstones that become due in the order of their stamps. Within one second they have no order."""

    def __init__(self) -> None:
        self._by_second: dict[int, dict[Hashable, Entry]] = {}
        self._seconds: list[int] = []  # a heap; it may still have seconds whose tombstones are gone
        self._floor: float = inf  # no tombstone has a smaller stamp

    def __bool__(self) -> bool:
        return bool(self._by_second)

    def add(self, entry: Entry) -> None:
        second = entry.stamp >> SECOND_SHIFT
        entries = self._by_second.get(second) or self._begin_second(second)
        entries[entry.index] = entry
        if entry.stamp < self._floor:
            self._floor = entry.stamp

    def _begin_second(self, second: int) -> dict[Hashable, Entry]:
        if len(self._seconds) > 2 * len(self._by_second):  # Most of the heap is outdated.
            self._seconds = sorted(self._by_second)
        self._by_second[second] = {}
        heappush(self._seconds, second)
        return self._by_second[second]

    def remove(self, entry: Entry) -> None:
        remove_inner(self._by_second, entry.stamp >> SECOND_SHIFT, entry.index)

    def take_below(self, stamp: int, limit: int) -> list[Entry]:
        """Remove and return up to ``limit`` tombstones with smaller stamps."""
        taken: list[Entry] = []
        if stamp <= self._floor:  # A horizon may stand still for a day, in the middle of a crowded second.
            return taken
        while self._seconds and self._seconds[0] <= stamp >> SECOND_SHIFT:
            second = self._seconds[0]
            below = (entry for entry in self._by_second.get(second, {}).values() if entry.stamp < stamp)
            for entry in list(islice(below, limit - len(taken))):
                self.remove(entry)
                taken.append(entry)
            if second in self._by_second:
                break
            heappop(self._seconds)
        if len(taken) < limit:
            self._floor = stamp
        return taken
