"""Timeouts for the starts of supervised children, which apply only while the node stops.

A node that stops never kills a supervisor, because the supervisor must end its children in order. But a supervisor is
blocked while a child starts. Without these timeouts, a child whose start hangs would block the stop.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator

from barrel_p2p.support.blocks import asynccontextmanager, contextmanager


class StartLimits:
    """The starts of children that are under way on one node. They have no timeout until the node stops."""

    def __init__(self) -> None:
        self._seconds: float | None = None
        self._limits: dict[asyncio.Task[object] | None, asyncio.Timeout] = {}  # by the task of the supervisor

    def impose(self, seconds: float) -> None:
        """Give this time to each running start, and to each later one."""
        self._seconds = seconds
        for limit in self._limits.values():
            _set_timeout(limit, seconds)

    @asynccontextmanager
    async def limited(self) -> AsyncIterator[None]:
        """Surround the start of a child. Raises ``TimeoutError`` if it holds up a stop."""
        task = asyncio.current_task()
        async with asyncio.timeout(self._seconds) as limit:
            self._limits[task] = limit
            try:
                yield
            finally:
                self._limits.pop(task, None)

    @contextmanager
    def lifted(self) -> Iterator[None]:
        """Surround the start of a supervisor, which a timeout would kill. Its children have limits of their own."""
        task = asyncio.current_task()
        limit = self._limits.pop(task, None)
        if limit is None:
            yield
            return
        _set_timeout(limit, None)
        try:
            yield
        finally:
            self._limits[task] = limit
            _set_timeout(limit, self._seconds)


def _set_timeout(limit: asyncio.Timeout, seconds: float | None) -> None:
    if not limit.expired():
        limit.reschedule(None if seconds is None else asyncio.get_running_loop().time() + seconds)
