"""What the programs of publish/subscribe share. Each is the publisher or a subscriber of one topic.

    expect COUNT              -> result           a subscriber begins to count
    publish COUNT BYTES BATCH -> result SECONDS   when the publisher began
    arrived                   -> result SECONDS   when the subscriber had all; no answer while one is missing

All hosts are on one machine, so they share the monotonic clock.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Final

from benchmarks.support.program import commands

TOPIC: Final = "bench"


class Client:
    """One system's end of the topic. It calls ``take`` for each message that arrives."""

    def __init__(self) -> None:
        self._left = 0
        self._all: asyncio.Future[float] = asyncio.Future()

    async def send(self, payload: bytes, count: int) -> None:
        """Publishes one batch."""
        raise NotImplementedError

    def take(self) -> None:
        self._left -= 1
        if not self._left:
            self._all.set_result(monotonic())

    async def expect(self, count: int) -> list[float]:
        self._left, self._all = count, asyncio.Future()
        return []

    async def publish(self, count: int, size: int, batch: int) -> list[float]:
        payload, start = b"\7" * size, monotonic()
        for sent in range(0, count, batch):
            await self.send(payload, min(batch, count - sent))
            await asyncio.sleep(0)
        return [start]

    async def arrived(self) -> list[float]:
        return [await self._all]

    async def obey(self) -> None:
        """Answers commands until ``stop``. A failure ends the program with its traceback."""
        print("ready", flush=True)
        async for name, *arguments in commands():
            work: Callable[..., Awaitable[list[float]]] = getattr(self, name)
            print("result", *await work(*map(int, arguments)), flush=True)
