"""Measures of cost that don't depend on the speed of the machine, for tests that would otherwise assert a time."""

from __future__ import annotations

import asyncio
import cProfile
import gc
import sys
import tracemalloc
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Self

BEAT = 0.01


class LoopClock:
    """A clock that stands still while the running event loop gets no CPU.

    ::

        with LoopClock() as clock:
            await peer.ended()
        assert clock.seconds < 2

    The clock counts short timers, each started by the one before. A pause of any length counts as one beat. The loop
    runs its timers in order, so a timeout of a node on the same loop can't fall behind this clock.
    """

    def __init__(self) -> None:
        self.seconds = 0.0

    def __enter__(self) -> Self:
        self._timer = asyncio.get_running_loop().call_later(BEAT, self._beat)
        return self

    def _beat(self) -> None:
        self.seconds += BEAT
        self._timer = asyncio.get_running_loop().call_later(BEAT, self._beat)

    def __exit__(self, *error: object) -> None:
        self._timer.cancel()


@dataclass
class Work:
    calls: int = 0  # of functions in Python and in C
    peak_bytes: int = 0  # shows the work within one call in C, such as the copy of a long list


def work_of(function: Callable[[], object]) -> Work:
    work = Work()

    def count(frame: object, event: str, argument: object) -> None:
        work.calls += event in ("call", "c_call")

    was_collecting = gc.isenabled()
    gc.disable()  # A collection would add its callbacks and the finalizers of other tests.
    tracemalloc.start()
    sys.setprofile(count)
    try:
        function()
    finally:
        sys.setprofile(None)
        work.peak_bytes = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        if was_collecting:
            gc.enable()
    return work


async def work_of_async(awaitable: Awaitable[object]) -> Work:
    """The work of this whole thread meanwhile."""
    tracemalloc.start()
    try:
        with cProfile.Profile() as profile:
            await awaitable
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    return Work(sum(entry.callcount for entry in profile.getstats()), peak_bytes)
