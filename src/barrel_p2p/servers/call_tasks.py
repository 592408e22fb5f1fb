"""Starts the tasks of concurrent calls, eagerly if they queue together.

An ordinary task begins in the next turn of the event loop, and the server waits for that. So each call would take a
turn, and each answer a packet. But the turn also lets earlier causes take effect, such as the cancellation of another
call, or an event that a handler has set. So only the first call of a *series* waits. The concurrent calls that are
queued directly behind it begin at once. Any other message ends the series, and so does the cancellation of a call.

What a call of a series schedules runs only after the series, and after the plain handlers directly behind it. The
series can't end at such a call, because no event loop has a public way to tell whether a callback is due.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Coroutine
from contextvars import Context
from typing import Any, Final

from barrel_p2p.process.process import Process

HAS_EAGER_TASKS: Final = sys.version_info >= (3, 12)


class CallTasks:
    """Those of one server. ``Process.taken`` numbers its messages.

    Attributes:
        is_in_first_step: An eager task is running within the step of the server.
    """

    __slots__ = ("_last", "_next", "is_in_first_step")

    def __init__(self) -> None:
        self._next = 0  # the message that would continue the series
        self._last = -1  # the last message that was queued when the series began
        self.is_in_first_step = False

    @property
    def series_goes_on(self) -> bool:
        """Whether the next message would start eagerly, if it is a concurrent call."""
        return self._next <= self._last

    def start(
        self, process: Process, call: Coroutine[Any, Any, Any], variables: Context
    ) -> tuple[asyncio.Task[Any], bool]:
        """Return the task for the current message, and whether it has begun."""
        loop = process.runtime.loop
        if not HAS_EAGER_TASKS or asyncio.Task is not _CallTask.__base__:  # nest_asyncio replaces the class.
            return asyncio.Task(call, loop=loop, context=variables), False
        is_eager = process.taken == self._next <= self._last
        if not is_eager:
            self._last = process.taken + len(process.mailbox)
        self._next = process.taken + 1
        self.is_in_first_step = is_eager
        try:
            task = _CallTask(call, loop=loop, context=variables, eager_start=is_eager)  # type: ignore[call-arg]
        finally:
            self.is_in_first_step = False
        task.owner = self
        if task.cancelling():
            self.end_series()
        try:
            return task, is_eager
        finally:
            del task  # It may hold an error, whose traceback leads to this frame.

    def end_series(self) -> None:
        self._last = -1


class _CallTask(asyncio.Task[Any]):
    __slots__ = ("owner",)

    owner: CallTasks  # from the end of its first step on

    def cancel(self, msg: Any = None) -> bool:
        if hasattr(self, "owner"):
            self.owner.end_series()
        return super().cancel(msg)
