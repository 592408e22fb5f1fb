"""Links each call to the batches that contain its items.

One batch of a ``@batched`` function works for many calls. With these links, the server counts the batch as busy instead
of each call that waits for it, and logs the exception of a batch once instead of once per call.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import Context, ContextVar, copy_context
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.metrics.meter import Meter
from barrel_p2p.process.process import Process

#: A variable, because a call may submit its items from further tasks, as with ``gather``.
_current: Final[ContextVar[BatchedCall | None]] = ContextVar("barrel_p2p_batched_call", default=None)


class _Failure(Struct):
    """The exception of a whole batch. It has only the id, because the traceback leads back here."""

    error_id: int
    variables: Context
    is_logged: bool = False


class BatchedCall:
    """A call that may submit items to batches.

    Attributes:
        running: The batches that have begun with its items, and have not ended.
        failure: The error of this call's latest failed batch.
        task: Runs its method. None once the method has returned or raised.
    """

    __slots__ = ("_waits", "failure", "meter", "process", "running", "task")

    def __init__(self, process: Process) -> None:
        self.process: Final = process
        self.meter: Meter | None = process.meter
        self.running: Final[dict[Batch, None]] = {}
        self.failure: _Failure | None = None
        self.task = asyncio.current_task()
        self._waits = 0

    async def wait_for(self, result: Awaitable[Any]) -> Any:
        """A call isn't busy while it waits for a batch."""
        self._waits += 1
        if self._waits == 1 and self.meter is not None:
            self.meter.add_busy(-1)
        try:
            return await result
        finally:
            del result  # It may hold an error, whose traceback holds this frame.
            self._waits -= 1
            if not self._waits and self.meter is not None:
                self.meter.add_busy(1)

    def close(self) -> None:
        """The call has ended. A task that it has started may still wait."""
        if self._waits and self.meter is not None:
            self.meter.add_busy(1)
        self.meter = None
        self.task = None


class Batch:
    """One run of a batched function."""

    __slots__ = ("_calls", "_meter", "task")

    def __init__(self, task: asyncio.Task[Any]) -> None:
        self.task: Final = task
        self._calls: list[BatchedCall] = []
        self._meter: Meter | None = None

    def begin(self, calls: list[BatchedCall]) -> None:
        self._calls = calls
        for call in calls:
            call.running[self] = None
            self._meter = self._meter or call.meter
        if self._meter is not None:
            self._meter.add_busy(1)

    def fail(self, error: BaseException) -> None:
        """Call this with the context variables of the batch."""
        failure = _Failure(id(error), copy_context())
        for call in self._calls:
            call.failure = failure

    def end(self) -> None:
        for call in self._calls:
            call.running.pop(self, None)
        if self._meter is not None:
            self._meter.add_busy(-1)


async def as_batched_call(
    process: Process, calls: dict[object, BatchedCall], work: Callable[[], Awaitable[Any]]
) -> Any:
    """Run a call in its task. A cancelled call stays until its batches end, because they still work for it."""
    call = BatchedCall(process)
    _current.set(call)
    task = asyncio.current_task()
    calls[task] = call
    try:
        return await work()
    except asyncio.CancelledError:
        if call.running:
            await call.wait_for(asyncio.wait([batch.task for batch in call.running]))
        raise
    finally:
        call.close()
        del calls[task], task  # The task would hold an error, whose traceback holds this frame.


def current_call(process: Process) -> BatchedCall | None:
    """The current call. A server that a call has started inherits the variable, but has no part in it."""
    call = _current.get()
    return call if call is not None and call.process is process else None


def context_for_log(error: BaseException, own: Context) -> Context | None:
    """The variables in which to log the crash of the current call. None if a call of the same batch has logged it."""
    call = _current.get()
    failure = None if call is None else call.failure
    if failure is None or failure.error_id != id(error):
        return own
    if failure.is_logged:
        return None
    failure.is_logged = True
    return failure.variables


def is_first_to_log(error: BaseException) -> bool:
    return context_for_log(error, copy_context()) is not None
