"""The fault of a simulated disk that makes all work wait, as a frozen volume or a silent file server does."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from barrel_p2p.disk.worker import Result
from barrel_p2p.support.futures import set_result, waiting_in


class Hang:
    """A worker waits before its work. An event loop can't wait within a callback, so it is blocked after that one.

    Attributes:
        blocked_by: The files for which the node's event loop has waited.
    """

    def __init__(self) -> None:
        self.blocked_by: list[str] = []
        self._block: Callable[[], bool] | None = None
        self._waiting: dict[asyncio.Future[None], None] = {}

    def begin(self, block: Callable[[], bool]) -> None:
        """``block`` blocks the node's event loop until the end, if that loop is the caller. It returns whether."""
        self._block = block

    def end(self) -> None:
        self._block = None
        for waiter in list(self._waiting):
            if not waiter.get_loop().is_closed():
                set_result(waiter, None)

    def meet(self, name: str) -> None:
        """Somebody uses a file. No worker does while the disk hangs."""
        if self._block is not None and self._block() and name not in self.blocked_by:
            self.blocked_by.append(name)

    async def in_thread(self, work: Callable[..., Result], *args: Any) -> Result:
        while self._block is not None:
            with waiting_in(self._waiting) as end:
                await end
        return work(*args)
