"""Waits until a condition holds, or for a turn of the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn


async def wait_until(
    condition: Callable[[], object], wake: asyncio.Event | float, timeout: float | None = None
) -> bool:
    """Return True as soon as ``condition()`` is true, or False if it is still false after ``timeout`` seconds.

    Args:
        wake: An event that is set whenever the condition may have changed. Several waiters can share it. If nothing
            reports the change, or a report would slow the hot path, pass a poll interval in seconds instead.
    """
    if condition():
        return True
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            while True:
                if isinstance(wake, asyncio.Event):
                    wake.clear()
                    await wake.wait()
                else:
                    await asyncio.sleep(wake)
                if condition():
                    return True
    return bool(condition())  # after a pause of the process, the change and the timeout come in the same turn


async def raise_next_turn(error: Exception) -> NoReturn:
    """Raise an error that invites a retry, such as a timeout. If it came at once, a loop of retries would block all."""
    await asyncio.sleep(0)
    raise error
