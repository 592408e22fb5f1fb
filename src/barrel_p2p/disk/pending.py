"""Retries a write that the disk has refused: by a timer, and once more when the node stops.

An attempt that hangs counts as refused until it ends. So each user goes on, or fails with an error that names the disk.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from barrel_p2p.errors import ConfigError, StoreError
from barrel_p2p.support.clock import Clock, Timers
from barrel_p2p.support.futures import set_result
from barrel_p2p.support.tasks import start_task

RETRY_S: Final = 1.0  # after a failure of the disk
HUNG_S: Final = 8  # for an attempt; below the default lease


class PendingWrite:
    """Keeps one small file up to date, with one attempt at a time.

    Args:
        write: Writes all that the file lacks by then. It raises ConfigError or OSError if the disk refuses.
        refused: Gets the first error of a series, for the log.
        attempted: Called after each series of writes, whether it has failed or not.

    Attributes:
        error: Why the latest attempt has failed, if it has.
        waited_s: The whole seconds for which the attempt under way has waited. A pause of the process counts as one.
    """

    def __init__(
        self,
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        write: Callable[[], Awaitable[None]],
        refused: Callable[[Exception], None],
        attempted: Callable[[], None] = lambda: None,
    ) -> None:
        self._timers = Timers(clock)
        self._loop = loop
        self._write = write
        self._refused = refused
        self._attempted = attempted
        self._is_due = False
        self._writing: asyncio.Task[None] | None = None
        self._outcome: asyncio.Future[None] | None = None  # while ``flush`` waits
        self.error: Exception | None = None
        self.waited_s = 0

    def ask(self) -> None:
        """The file lacks something. After a failure, that waits for the next attempt."""
        self._is_due = True
        if "retry" not in self._timers:
            self._begin()

    async def flush(self) -> None:
        """Make an attempt now if one is due, and wait for it. ``error`` then tells the result."""
        self._begin()
        if self._writing is not None and self.waited_s < HUNG_S:
            if self._outcome is None:
                self._outcome = self._loop.create_future()
            await asyncio.shield(self._outcome)

    async def close(self) -> None:
        """Make the last attempt."""
        self._timers.close()
        self._begin()
        if self._writing is not None:
            await self._writing

    def _begin(self) -> None:
        if self._is_due and self._writing is None:
            self._timers.cancel("retry")
            self._writing = start_task(self._work(), self._loop)

    async def _work(self) -> None:
        try:
            while self._is_due:
                self._is_due = False
                self.waited_s = 0
                self._timers.start("hung", 1, self._watch)
                await self._write()
                self.error = None
        except (ConfigError, OSError) as error:
            self._fail(error)
            self._is_due = True
            self._timers.start("retry", RETRY_S, self._begin)
        finally:
            self._writing = None
            self._timers.cancel("hung")
            self.waited_s = 0
            self._end_waits()
        self._attempted()

    def _watch(self) -> None:
        self.waited_s += 1
        self._timers.start("hung", 1, self._watch)
        if self.waited_s >= HUNG_S:
            self._fail(StoreError(f"the disk has not answered for {HUNG_S} s"))
            self._end_waits()
            self._attempted()

    def _end_waits(self) -> None:
        set_result(self._outcome, None)
        self._outcome = None

    def _fail(self, error: Exception) -> None:
        if self.error is None:
            self._refused(error)
        self.error = error
