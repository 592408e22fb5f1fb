"""Tasks on a file that a blocking caller can finish.

``prices[key] = value`` and ``maps.open`` can't await, and must not overtake the work that is under way on their file.
An ``asyncio.Task`` can't go on while they block the event loop. So that work is a coroutine in a ``DiskTask``::

    async def save(self) -> None:
        await Job(self._worker.run, self._store.write, self._encode())

Such a coroutine may await only a ``Job``, ``asyncio.sleep(0)`` or another ``DiskTask``.

Awaiting a ``Job`` yields it to whoever drives the coroutine. ``finish`` hands it to the file's worker, and
``finish_now`` runs it in the calling thread. Both may drive one task, so a job is yielded again until it is done.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Coroutine, Generator
from concurrent.futures import Future
from contextvars import Context
from functools import partial
from itertools import islice
from typing import Any, Generic

from barrel_p2p.disk.worker import Result
from barrel_p2p.support.tasks import start_task

HandOver = Callable[[Callable[[], None]], Awaitable[None]]  # a method of a ``Worker`` that calls a function


class Job(Generic[Result]):
    """One call that may wait for the disk. It runs once, in the thread that comes first."""

    def __init__(self, hand_over: HandOver, work: Callable[..., Result], *args: Any) -> None:
        self.hand_over = hand_over
        self._work = partial(work, *args)
        self._outcome: Future[Result] = Future()
        self._running = threading.Lock()

    def run(self) -> None:
        """Return when the job is done, by this thread or by another."""
        with self._running:
            if not self._outcome.done():
                try:
                    self._outcome.set_result(self._work())
                except Exception as error:
                    self._outcome.set_exception(error)

    def __await__(self) -> Generator[Job[Any], None, Result]:
        try:
            while not self._outcome.done():  # Each caller that finishes the task gets the job.
                yield self
        except GeneratorExit:
            with self._running:  # Wait for a job that has begun. Any other never runs.
                self._outcome.cancel()
            raise
        return self._outcome.result()


class DiskTask:
    """A coroutine that goes on only while somebody finishes it. Several callers may, and only one gets its error."""

    def __init__(self, coroutine: Coroutine[Any, Any, None]) -> None:
        self._jobs = _jobs_of(coroutine)

    def begin(self) -> bool:
        """Run up to the first wait. Return whether there is one."""
        return bool(list(islice(self._jobs, 1)))

    async def finish(self) -> None:
        """Leave the jobs to their worker. A cancellation only pauses the task."""
        for job in self._jobs:
            await (asyncio.sleep(0) if job is None else job.hand_over(job.run))

    def finish_now(self) -> None:
        """Run the jobs in this thread."""
        for job in filter(None, self._jobs):
            job.run()

    def __await__(self) -> Generator[Job[Any] | None, None, None]:
        return (job for job in self._jobs)  # A new generator, so that closing the waiter doesn't close this task.

    def close(self) -> None:
        """Give the task up: its coroutine gets ``GeneratorExit``. This blocks while one of its jobs runs."""
        self._jobs.close()


def _jobs_of(coroutine: Coroutine[Any, Any, None]) -> Generator[Job[Any] | None, None, None]:
    """Unlike a coroutine, a generator may be asked again after its end. None comes from ``asyncio.sleep(0)``."""
    yield from coroutine.__await__()


class Background:
    """Runs ``work`` as a ``DiskTask`` after each ``wake``, one at a time."""

    def __init__(self, loop: asyncio.AbstractEventLoop, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._loop = loop
        self._work = work
        self._runner: asyncio.Task[None] | None = None
        self._is_due = False
        self.task: DiskTask | None = None  # while it is under way

    def wake(self) -> None:
        self._is_due = True
        if self._runner is None:
            self._runner = start_task(self._run(), self._loop, context=Context())

    async def end(self) -> None:
        """Within a ``DiskTask``, finish the work that is under way, and begin no other."""
        self._is_due = False
        if self.task is not None:
            await self.task

    async def _run(self) -> None:
        try:
            while self._is_due:
                self._is_due = False
                self.task = DiskTask(self._work())
                await self.task.finish()
                self.task = None  # A cancelled runner leaves the task to ``end``.
        finally:
            self._runner = None
