"""Waiting for conditions that no event announces, such as the state of several nodes."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import TypeVar

from harness.wine import WINE

#: Seconds. What nodes do among themselves takes a few, on a busy machine more. Under Wine, a kill can take 60 to show.
LIMIT = 90.0 if WINE else 20.0
STEP = 0.01

Result = TypeVar("Result")


class Stuck(AssertionError):
    """Something that must happen has not happened."""


async def within(seconds: float, condition: Callable[[], object], step: float = 0.1) -> bool:
    """Whether a condition comes to hold in time. The condition may be a coroutine function."""
    deadline = time.monotonic() + seconds
    while True:
        is_late = time.monotonic() > deadline
        holds = condition()
        if await holds if inspect.iscoroutine(holds) else holds:
            return True
        if is_late:
            return False
        await asyncio.sleep(step)


async def until(condition: Callable[[], object], seconds: float = LIMIT, *, step: float = STEP, what: str = "") -> None:
    """Poll a condition until it holds. The failure shows ``what``, or else the source of the condition."""
    if not await within(seconds, condition, step):
        raise _stuck(condition, seconds, what)


def block_until(condition: Callable[[], Result], seconds: float = LIMIT) -> Result:
    """Poll a condition until it holds, for tests without an event loop. Returns its last result."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise _stuck(condition, seconds)
        time.sleep(STEP)
    return result


def _stuck(condition: Callable[[], object], seconds: float, what: str = "") -> Stuck:
    return Stuck(f"still false after {seconds:g} s: {what or inspect.getsource(condition).strip()}")
