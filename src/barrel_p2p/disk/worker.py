"""Threads for work that waits for the disk."""

from __future__ import annotations

import asyncio
import errno
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Protocol, TypeVar

from barrel_p2p._native import SqlThread
from barrel_p2p.disk.database import Database, Outcome, SqlError, Statement
from barrel_p2p.disk.files import MORE_THREADS, remedy
from barrel_p2p.errors import StoreError
from barrel_p2p.support.executors import OrderedExecutor
from barrel_p2p.support.futures import set_exception, set_result
from barrel_p2p.support.platform.forks import keep_from_children
from barrel_p2p.support.platform.sockets import watcher_of
from barrel_p2p.support.threads import make_way

Result = TypeVar("Result")


class Worker(Protocol):
    """Does blocking work off the event loop. Await each piece of work before the next."""

    async def run(self, work: Callable[..., Result], *args: Any) -> Result:
        """Call a function. It needs the GIL after each system call, so this is for rare work."""

    async def run_unflushed(self, work: Callable[..., Result], *args: Any) -> Result:
        """Like ``run``, for work that the cache of the system usually takes. A cancellation may drop the work."""

    def execute(self, database: Database, script: Sequence[Statement]) -> Awaitable[list[Outcome]]:
        """Do ``Database.run`` without the GIL. It wakes the event loop once. Raises StoreError if it can't begin."""

    def close(self) -> None:
        """Take no more work. The work of a cancelled task goes on, and only the end of the disk waits for it."""


class LocalWorker:
    """The ``Worker`` of a real node. Its two threads start when they get work."""

    def __init__(self) -> None:
        self.functions = OrderedExecutor("barrel_p2p-disk")
        self._scripts: _Scripts | None = None

    async def run(self, work: Callable[..., Result], *args: Any) -> Result:
        result = asyncio.get_running_loop().run_in_executor(self.functions, work, *args)
        make_way(result.done)
        return await asyncio.shield(result)  # The work may be the cleanup of a cancelled task.

    async def run_unflushed(self, work: Callable[..., Result], *args: Any) -> Result:
        result = asyncio.get_running_loop().run_in_executor(self.functions, work, *args)
        make_way(result.done)
        return await result

    def execute(self, database: Database, script: Sequence[Statement]) -> Awaitable[list[Outcome]]:
        if self._scripts is None:
            try:
                self._scripts = _Scripts(asyncio.get_running_loop())
            except OSError as error:
                advice = MORE_THREADS if error.errno == errno.EAGAIN else remedy(error.errno)
                raise StoreError(f"could not start a thread for the disk: {advice}") from None
        return self._scripts.submit(database, script)

    def close(self) -> None:
        self.functions.shutdown(wait=False)
        scripts, self._scripts = self._scripts, None
        if scripts is not None:
            scripts.close()


class _Scripts:
    """A thread of the extension, and the futures of its scripts."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._thread = SqlThread()
        self._waiting: deque[asyncio.Future[list[Outcome]]] = deque()
        keep_from_children(self)
        self._watcher = watcher_of(loop)
        self._watcher.add_reader(self.descriptors()[0], self._take)

    def descriptors(self) -> tuple[int, int]:
        return self._thread.descriptors()

    def submit(self, database: Database, script: Sequence[Statement]) -> asyncio.Future[list[Outcome]]:
        self._thread.submit(database.native, script)
        self._waiting.append(self._loop.create_future())
        return self._waiting[-1]

    def _take(self) -> None:
        try:
            outcomes = self._thread.take()
        except SqlError as error:
            set_exception(self._waiting.popleft(), error)
        else:
            if outcomes is not None:
                set_result(self._waiting.popleft(), outcomes)

    def close(self) -> None:
        self._watcher.remove_reader(self.descriptors()[0])
