"""Limits how many reminders of a kind run at a time on a host.

A key runs one reminder at a time, so a slot belongs to a row. The host takes it before it wakes a key, so that waiting
reminders need no process. The process holds it too, because another host may have woken it, or its waker may give up.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.options import MAX_RUNNING
from barrel_p2p.support.tables import add_count


class Slots:
    """The slots of one kind on one host.

    Attributes:
        is_limited: The kind has the option ``max_running_reminders``.
        freed: Called when a slot has become free.
    """

    def __init__(self, limit: int | None) -> None:
        self.is_limited: Final = limit is not None
        self._limit = limit or MAX_RUNNING
        self._holders: dict[bytes, int] = {}  # their number, by row
        self.freed: Callable[[], None] = lambda: None

    def has_free(self) -> bool:
        return len(self._holders) < self._limit

    def is_open_to(self, row: bytes) -> bool:
        return row in self._holders or self.has_free()

    def is_shared(self, row: bytes) -> bool:
        """Whether the process holds the slot too, because its reminder runs."""
        return self._holders.get(row, 0) > 1

    def row_of(self, key: Key) -> bytes:
        """A key may have been woken by the record in a former row."""
        return next((row for row in key.former_rows() if row in self._holders), key.row())

    def hold(self, row: bytes) -> None:
        """Take the slot of a row, or share it. Ask ``is_open_to`` first."""
        add_count(self._holders, row, 1)

    def release(self, row: bytes) -> None:
        add_count(self._holders, row, -1)
        if row not in self._holders:
            self.freed()
