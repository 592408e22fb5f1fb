"""The state that all readers of watches on one node share, such as their time slice of the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Any, Final

from barrel_p2p.process.process import SLICE_S
from barrel_p2p.process.time_slice import TimeSlice
from barrel_p2p.support.blocks import contextmanager
from barrel_p2p.term.types import Reference

ITEMS: Final = 100  # of one reader in a turn: about a millisecond, if it decodes their values


class WatchReaders:
    """Schedules the readers of watches.

    The readers have one time slice in each turn of the event loop, however many they are.

    Attributes:
        time_slice: Readers wait until it has time left. If it were the node's own, one busy loop would starve them.
        waiting: The tasks that wait for a change, each with the event that will wake it.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self.time_slice: Final = TimeSlice(now, seconds=SLICE_S, awaits=ITEMS)
        self._streams: dict[Reference | None, asyncio.Task[Any] | None] = {}  # by the alias of their call
        self.waiting: dict[asyncio.Task[Any] | None, asyncio.Event] = {}

    @contextmanager
    def streaming(self, call: Reference | None) -> Iterator[None]:
        """The current task runs the streamed method of a call."""
        self._streams[call] = asyncio.current_task()
        try:
            yield
        finally:
            self._streams.pop(call, None)

    def only_watches(self, call: Reference) -> bool:
        """Whether a call is a stream that waits in a watch, and has nothing to pass on."""
        task = self._streams.get(call)
        return task is not None and task in self.waiting and not self.waiting[task].is_set()
