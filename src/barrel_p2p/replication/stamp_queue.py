"""Entries in the order of their stamps, so that a collection or an expiry looks only at what it removes."""

from __future__ import annotations

from collections.abc import Hashable
from heapq import heappop, heappush
from itertools import islice
from math import inf
from typing import Final

from barrel_p2p.replication.entry import Entry
from barrel_p2p.replication.hlc import wall_ms
from barrel_p2p.support.tables import remove_inner

SECOND_SHIFT: Final = 32 + 10  # turns a stamp into units of 1024 ms


class StampQueue:
    """Entries that become due in the order of their stamps. Within one second they have no order."""

    def __init__(self) -> None:
        self._by_second: dict[int, dict[Hashable, Entry]] = {}
        self._seconds: list[int] = []  # a heap; it may still have seconds whose entries are gone
        self._floor: float = inf  # no entry has a smaller stamp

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

    def discard(self, entry: Entry) -> None:
        if entry.index in self._by_second.get(entry.stamp >> SECOND_SHIFT, ()):
            self.remove(entry)

    def first_second_ends_ms(self) -> float:
        """When the earliest second ends, in Unix milliseconds. Its entries may be gone."""
        return wall_ms((self._seconds[0] + 1) << SECOND_SHIFT) if self._seconds else inf

    def may_have_below(self, stamp: int) -> bool:
        """Any thread may ask this."""
        return self._floor < stamp and min(self._seconds[:1], default=inf) <= stamp >> SECOND_SHIFT

    def count_below(self, stamp: int) -> int:
        """The number of entries with smaller stamps. It looks only at the seconds that have begun by then."""
        if not self.may_have_below(stamp):
            return 0
        last = stamp >> SECOND_SHIFT
        earlier = set()
        places = [0]
        for place in places:
            if place < len(self._seconds) and self._seconds[place] < last:
                earlier.add(self._seconds[place])
                places += (2 * place + 1, 2 * place + 2)  # its children in the heap
        within_last = sum(entry.stamp < stamp for entry in self._by_second.get(last, {}).values())
        return within_last + sum(len(self._by_second.get(second, ())) for second in earlier)

    def take_below(self, stamp: int, limit: int) -> list[Entry]:
        """Remove and return up to ``limit`` entries with smaller stamps."""
        taken: list[Entry] = []
        if stamp <= self._floor and wall_ms(stamp) < self.first_second_ends_ms():
            return taken  # A horizon may stand still for a day, in the middle of a crowded second.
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
