"""An index of the rows of a version vector that have stopped changing, by the day of each writer's last sign of life.

Each day has a checksum, so two nodes find the days in which they differ, and a file finds the days that it must write.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator, Mapping
from hashlib import blake2b
from typing import Final

from barrel_p2p.replication.hlc import DAY
from barrel_p2p.term.types import Atom

SINGLE_DAYS: Final = 8  # the latest ones, in which nodes usually differ
PERIOD_DAYS: Final = 32  # of earlier days that share a checksum, so that a year takes 300 bytes


class Archive:
    """Names of writers. Each stays until its row changes or leaves the vector.

    Attributes:
        sums: The checksum of each day that has rows. Days count from 1970, in UTC.
        checksum: The xor of these 64-bit numbers, and so 0 without rows.
    """

    def __init__(self) -> None:
        self._digests: dict[int, dict[Atom, int]] = {}  # by day and writer
        self._days: list[int] = []  # sorted
        self.sums: dict[int, int] = {}
        self.checksum = 0

    def add(self, node: Atom, span: tuple[int, int], heard: int) -> None:
        day = heard // DAY
        if day not in self._digests:
            self._digests[day] = {}
            self.sums[day] = 0
            insort(self._days, day)
        digest = self._digests[day][node] = _digest(node, span, heard)
        self.sums[day] ^= digest
        self.checksum ^= digest

    def discard(self, node: Atom, heard: int) -> None:
        day = heard // DAY
        if node not in self._digests.get(day, ()):
            return
        digest = self._digests[day].pop(node)
        self.sums[day] ^= digest
        self.checksum ^= digest
        if not self._digests[day]:
            del self._digests[day], self.sums[day]
            self._days.remove(day)

    def summary(self) -> dict[int, int]:
        """The checksums of some periods, by their first days. Each period lasts until the next one begins."""
        summary: dict[int, int] = {}
        for day in self._days[:-SINGLE_DAYS]:
            first = day - day % PERIOD_DAYS
            summary[first] = summary.get(first, 0) ^ self.sums[day]
        return summary | {day: self.sums[day] for day in self._days[-SINGLE_DAYS:]}

    def days_unlike(self, summary: Mapping[int, int]) -> list[int]:
        """The days of the periods in which another archive differs, and the days before its first period."""
        firsts = [-1, *sorted(summary)]
        periods = {day: firsts[bisect_right(firsts, day) - 1] for day in self._days}
        differences = dict(summary)
        for day, first in periods.items():
            differences[first] = differences.get(first, 0) ^ self.sums[day]
        return [day for day, first in periods.items() if differences[first]]

    def of_days(self, days: Iterable[int]) -> Iterator[Atom]:
        return (node for day in days for node in self._digests[day])

    def from_day_of(self, stamp: int) -> Iterator[Atom]:
        """The writers that were last heard of on the day of ``stamp`` or later, the earliest day first."""
        return self.of_days(self._days[bisect_left(self._days, stamp // DAY) :])


def _digest(node: Atom, span: tuple[int, int], heard: int) -> int:
    """Nodes compare these numbers, so the formula never changes."""
    text = f"{heard} {span[0]} {span[1]} {node}"
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), "big")
