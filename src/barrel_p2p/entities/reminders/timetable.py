"""Rows in the order of their due times."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from heapq import heapify, heappop, heappush
from math import inf
from typing import Final

from msgspec import Struct

MIN_OUTDATED: Final = 100  # A heap is rebuilt when it has this many more outdated entries than valid ones.


class DueReminders(Struct, frozen=True):
    """The reminders of a kind that are due on one host, and don't run yet."""

    due: int
    oldest_s: float


class Timetable:
    """Has one time for each row. A row may stand for several reminders, and then has the time of the earliest."""

    def __init__(self) -> None:
        self._times: dict[bytes, int] = {}
        self._heap: list[tuple[int, bytes]] = []  # It also has outdated times.
        self._further: dict[bytes, int] = {}  # The reminders of a row beside its earliest.
        self._all_further = 0

    def __len__(self) -> int:
        return len(self._times)

    def __contains__(self, row: bytes) -> bool:
        return row in self._times

    def count_reminders(self) -> int:
        return len(self._times) + self._all_further

    def time_of(self, row: bytes) -> float:
        """It is infinite for an unknown row."""
        return self._times.get(row, inf)

    def first_ms(self) -> float:
        """The earliest time. It is infinite if there is none."""
        heap = self._heap
        while heap and self._times.get(heap[0][1]) != heap[0][0]:
            heappop(heap)
        return heap[0][0] if heap else inf

    def put(self, row: bytes, due_ms: int) -> None:
        self.discard(row)
        self._times[row] = due_ms
        if len(self._heap) > 2 * len(self._times) + MIN_OUTDATED:
            self._heap = [(at_ms, each) for each, at_ms in self._times.items()]
            heapify(self._heap)
        else:
            heappush(self._heap, (due_ms, row))

    def put_all(self, row: bytes, times: Sequence[int]) -> None:
        """Let a row stand for reminders with these times. Without any, it is removed."""
        if not times:
            self.discard(row)
            return
        self.put(row, min(times))
        if len(times) > 1:
            self._further[row] = len(times) - 1
            self._all_further += len(times) - 1

    def pop(self) -> tuple[bytes, int]:
        """Remove the earliest row, and return it with its time."""
        self.first_ms()
        due_ms, row = heappop(self._heap)
        self.discard(row)
        return row, due_ms

    def discard(self, row: bytes) -> None:
        self._times.pop(row, None)
        self._all_further -= self._further.pop(row, 0)
        if not self._times:
            self._heap.clear()

    def keep_only(self, is_kept: Callable[[bytes], bool]) -> None:
        for row in [row for row in self._times if not is_kept(row)]:
            self.discard(row)
