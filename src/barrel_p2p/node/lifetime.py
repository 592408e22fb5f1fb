"""Runs the start and the stops of a node one at a time, even if several tasks call them concurrently."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

from barrel_p2p.process.current import current
from barrel_p2p.process.process import Process
from barrel_p2p.support.blocks import asynccontextmanager


class Lifetime:
    """One incarnation of a node, from the beginning of its start to the end of its stop.

    Each start makes a new one, because it may run in another event loop.

    Attributes:
        is_open: The node is starting, running or stopping.
        draining: Held during the drain. That step has its own lock, because ``async with Node`` takes it early.
        stopper: The process that is stopping the node. The stop spares it.
    """

    def __init__(self) -> None:
        self.is_open = False
        self.draining = asyncio.Lock()
        self.stopper: Process | None = None
        self._turn = asyncio.Lock()
        self._start_ended = asyncio.Event()
        self._cleanup = AsyncExitStack()

    @property
    def is_busy(self) -> bool:
        """Whether a stop would have to wait for another task."""
        return self._turn.locked() or self.draining.locked()

    @asynccontextmanager
    async def starting(self) -> AsyncIterator[AsyncExitStack]:
        """Yield the stack for what the stop has to undo."""
        self.is_open = True
        self._cleanup.callback(self._close)
        try:
            async with self._turn:
                yield self._cleanup
        finally:
            self._start_ended.set()

    async def wait_for_start(self) -> None:
        """Wait while the node starts."""
        if self.is_open:
            await self._start_ended.wait()

    @asynccontextmanager
    async def stopping(self) -> AsyncIterator[None]:
        """Wait for the turn. After the block, take each step of the cleanup, even if one fails or is cancelled."""
        async with self._turn, self._cleanup.pop_all():
            self.stopper = current.get()
            yield

    def _close(self) -> None:
        self.is_open = False
        self.stopper = None
