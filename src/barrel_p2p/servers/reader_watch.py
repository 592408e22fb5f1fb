"""Finds out whether the reader of a streamed reply has abandoned it, or is only slow.

A reference cycle can keep a stream that nobody reads, as the traceback of a cancelled web handler does. A pause proves
nothing, so the evidence is the task that asked for the last item. The reader is slow for as long as that task lives.

- A task that returns gives the stream back to the task that made it, if that one lives.
- Otherwise the stream stays open for as long as the program keeps it. Any task may read on at any time.
- After a task has failed or was cancelled, and after a cancelled read, some task must read within ``GRACE``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final
from weakref import ref

from barrel_p2p.process.current import running_task

#: Seconds for another task to take over a stream, or for a reader to send a heartbeat. The default timeout of a call.
GRACE: Final = 5.0


class ReaderWatch:
    """Calls ``on_left`` when the reader of a stream has left. Tasks may hold the stream, so it holds them weakly."""

    __slots__ = ("_followed", "_maker", "_on_left", "_reading", "_timer")

    def __init__(self, on_left: Callable[[], None]) -> None:
        self._on_left: Callable[[], None] | None = on_left
        self._maker: Final = _weak(running_task())
        self._followed = _weak(None)
        self._reading: asyncio.Task[Any] | None = None  # the task that is within a read
        self._timer: asyncio.TimerHandle | None = None

    def begin_read(self, requester: asyncio.Task[Any] | None) -> None:
        """The current task begins a read that ``requester`` has ordered."""
        if self._reading is not None:
            raise RuntimeError("another task is already waiting for the next item of this stream")
        self._reading = asyncio.current_task()
        if self._on_left is not None:
            self._follow(requester if _lives(requester) else self._reading)

    def end_read(self, is_cancelled: bool) -> None:
        self._reading = None
        if is_cancelled:
            self._expect_read()

    def stop(self) -> None:
        self._on_left = None
        self._follow(None)

    def _follow(self, task: asyncio.Task[Any] | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if task is not (before := self._followed()):
            if before is not None:
                before.remove_done_callback(self._task_ended)
            if task is not None:
                task.add_done_callback(self._task_ended)
            self._followed = _weak(task)

    def _task_ended(self, task: asyncio.Task[Any]) -> None:
        if task is not self._followed() or self._timer is not None:
            return
        # ``task.exception()`` would keep asyncio from logging an error that nobody retrieves.
        has_returned = not task.cancelled() and task._exception is None
        if self._reading is not None:
            self._follow(self._reading)
        elif has_returned and _lives(maker := self._maker()):
            self._follow(maker)
        elif not has_returned:
            self._expect_read()

    def _expect_read(self) -> None:
        if self._on_left is not None:
            self._timer = asyncio.get_running_loop().call_later(GRACE, self._on_left)


def _weak(task: asyncio.Task[Any] | None) -> Callable[[], asyncio.Task[Any] | None]:
    return (lambda: None) if task is None else ref(task)


def _lives(task: asyncio.Task[Any] | None) -> bool:
    return task is not None and not task.done() and task.get_loop() is asyncio.get_running_loop()
