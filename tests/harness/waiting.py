"""Waiting for conditions that no event announces, such as the state of several nodes."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Callable

from harness.wine import WINE

#: Seconds. What nodes do among themselves takes a few, on a busy machine more. Under Wine, a kill can take 60 to show.
LIMIT = 90.0 if WINE else 20.0
STEP = 0.01


async def until(condition: Callable[[], object], seconds: float = LIMIT) -> None:
    """Poll a condition until it holds. The condition may be a coroutine function."""
    deadline = time.monotonic() + seconds
    while True:
        holds = condition()
        if inspect.iscoroutine(holds):
            holds = await holds
        if holds:
            return
        assert time.monotonic() < deadline, _late(condition, seconds)
        await asyncio.sleep(STEP)


def block_until(condition: Callable[[], object], seconds: float = LIMIT) -> None:
    """Poll a condition until it holds, for tests without an event loop."""
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, _late(condition, seconds)
        time.sleep(STEP)


def _late(condition: Callable[[], object], seconds: float) -> str:
    return f"still false after {seconds:g} s: {inspect.getsource(condition).strip()}"
