"""Keeps the bytes of a stream in the order that they would have if no writer gave way.

Tasks that share a stream may write a header and then its body. So a writer that gives way keeps the stream, until it
ends or waits for something else. Later writers queue behind it, and so does ``close``.
"""

from __future__ import annotations

import asyncio
from typing import Any

from barrel_p2p.process.time_slice import TimeSlice


class Writers:
    """The queue of one stream.

    Invariant: tasks wait only while there is a ``holder``.

    Attributes:
        holder: The task that keeps the stream. Without one, any task may write.
    """

    __slots__ = ("_is_suspended", "_time_slice", "_waiting", "holder")

    def __init__(self, time_slice: TimeSlice) -> None:
        self._time_slice = time_slice
        self.holder: asyncio.Task[Any] | None = None
        self._is_suspended = False  # The holder is about to continue, so it keeps the stream.
        self._waiting: dict[asyncio.Task[Any] | None, asyncio.Future[None]] = {}  # the oldest first

    async def take_turn(self, *, give_way: bool = False) -> None:
        """Return once the current task may write. With ``give_way``, the event loop turns before."""
        task = asyncio.current_task()
        must_queue = self.holder is not None and self.holder is not task
        if not (must_queue or give_way):
            return
        try:
            if must_queue:
                self._waiting[task] = asyncio.get_running_loop().create_future()
                await self._waiting[task]
            else:
                self.holder = task
                self._is_suspended = True
                await self._time_slice.next_turn()
        finally:
            self._waiting.pop(task, None)
            if self.holder is task:
                self._is_suspended = False
                self._time_slice.after_step(self._pass_on)
            del task  # It may hold an error, whose traceback holds this frame.

    def _pass_on(self) -> None:
        """The step of the holder has ended. Let the next task write, unless the holder has only given way again."""
        if self._is_suspended:
            return
        self.holder = None
        for task, turn in self._waiting.items():
            if not turn.cancelled():
                self.holder = task
                self._is_suspended = True
                turn.set_result(None)
                return
