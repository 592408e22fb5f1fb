"""Work on a file that is written once, and runs either beside the event loop or in it.

The work is a generator of *steps*. It computes in the event loop, and yields a ``Job`` for each use of the disk::

    def save(self) -> Steps[None]:
        rows = self._encode()
        yield from off_loop(self._worker.run, self._store.write, rows)

``take`` gives the jobs to their worker. ``take_now`` blocks instead, for a caller that can't await. It may take over
steps that ``take`` has begun. So a blocking write never overtakes an earlier one.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Generator, Iterable
from concurrent.futures import Future
from contextvars import Context
from functools import partial
from typing import Any, TypeAlias

from barrel_p2p.disk.worker import Result
from barrel_p2p.support.tasks import start_task

HandOver: TypeAlias = Callable[[Callable[[], None]], Awaitable[None]]
"""A method of a ``Worker`` that calls a function."""


class Job:
    """One call that may wait for the disk. It runs once, in the thread that comes first."""

    def __init__(self, hand_over: HandOver, work: Callable[[], Any]) -> None:
        self.hand_over = hand_over
        self.outcome: Future[Any] = Future()
        self._work = work
        self._running = threading.Lock()

    def run(self) -> None:
        """Return when the job is done, by this thread or by another."""
        with self._running:
            if not self.outcome.done():
                try:
                    self.outcome.set_result(self._work())
                except Exception as error:
                    self.outcome.set_exception(error)

    def cancel(self) -> None:
        """Wait for a job that has begun. Any other never runs."""
        with self._running:
            self.outcome.cancel()


Steps: TypeAlias = Generator[Job | None, None, Result]
"""None stands for a turn of the event loop."""


def off_loop(hand_over: HandOver, work: Callable[..., Result], *args: Any) -> Steps[Result]:
    """The step that calls a function."""
    job = Job(hand_over, partial(work, *args))
    try:
        while not job.outcome.done():  # Several callers may take the same steps.
            yield job
    except GeneratorExit:
        job.cancel()
        raise
    result: Result = job.outcome.result()
    return result


async def take(steps: Iterable[Job | None]) -> None:
    for job in steps:
        await (asyncio.sleep(0) if job is None else job.hand_over(job.run))


def take_now(steps: Iterable[Job | None]) -> None:
    for job in steps:
        if job is not None:
            job.run()


class Background:
    """Takes the steps of ``make_steps`` after each ``wake``, one series at a time.

    Attributes:
        steps: The series that is under way. ``take_now`` may finish it.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, make_steps: Callable[[], Steps[None]]) -> None:
        self._loop = loop
        self._make_steps = make_steps
        self._task: asyncio.Task[None] | None = None
        self._is_due = False
        self.steps: Steps[None] | None = None

    def wake(self) -> None:
        self._is_due = True
        if self._task is None:
            self._task = start_task(self._work(), self._loop, context=Context())

    def end(self) -> Steps[None]:
        """Finish the series that is under way, and begin no other."""
        self._is_due = False
        if self.steps is not None:
            yield from self.steps

    async def _work(self) -> None:
        try:
            while self._is_due:
                self._is_due = False
                self.steps = self._make_steps()
                await take(self.steps)
                self.steps = None
        finally:
            self._task = None
