"""The inside of a ``Child``: it reads commands, times calls and prints results."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable

Call = Callable[[], Awaitable[object]]


async def commands() -> AsyncIterator[list[str]]:
    """The words of each command, until ``stop`` or the end of the parent."""
    while (line := await asyncio.to_thread(sys.stdin.readline)) not in ("", "stop\n"):
        yield line.split()


async def call_times(call: Call, seconds: float, *, callers: int = 1, pause_s: float = 0) -> list[float]:
    """The sorted durations of all calls. Each caller calls at least once, and repeats its call for ``seconds``."""
    times: list[float] = []
    deadline = time.perf_counter() + seconds

    async def caller() -> None:
        while True:
            began = time.perf_counter()
            await call()
            ended = time.perf_counter()
            times.append(ended - began)
            if ended >= deadline:
                return
            if pause_s:
                await asyncio.sleep(pause_s)

    await asyncio.gather(*(caller() for _ in range(callers)))
    return sorted(times)


async def call_rate(call: Call, seconds: float, *, callers: int) -> float:
    """Calls per second, until the last call has returned."""
    began = time.perf_counter()
    times = await call_times(call, seconds, callers=callers)
    return len(times) / (time.perf_counter() - began)
