"""What the readers of all watches of a node share."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

from barrel_p2p.process.process import SLICE_S
from barrel_p2p.support.blocks import contextmanager
from barrel_p2p.term.types import Reference


class WatchReaders:
    """The readers have one time slice in each turn of the event loop, however many they are.

    Attributes:
        waiting: The tasks that wait for a change, each with the event that will wake it.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, now: Callable[[], float]) -> None:
        self._loop = loop
        self._now = now
        self._slice_end: float | None = None  # None until the first read of a turn
        self._streams: dict[Reference | None, asyncio.Task[Any] | None] = {}  # by the alias of their call
        self.waiting: dict[asyncio.Task[Any] | None, asyncio.Event] = {}

    def may_read(self) -> bool:
        """Whether the slice of this turn has time left. The first reader begins it."""
        if self._slice_end is not None:
            return self._now() < self._slice_end
        self._slice_end = self._now() + SLICE_S
        self._loop.call_soon(self._end_turn)
        return True

    def _end_turn(self) -> None:
        self._slice_end = None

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
