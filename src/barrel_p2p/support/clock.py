"""The monotonic clock and the timers that drivers and services use."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Hashable
from typing import Any, Protocol


def wall_ms() -> int:
    """Return the wall time of this host in Unix milliseconds. A service asks its context instead."""
    return time.time_ns() // 1_000_000


class Timer(Protocol):
    def cancel(self) -> None: ...


class Clock(Protocol):
    """The monotonic clock of a node."""

    def now(self) -> float:
        """Return the time in seconds. It never goes back, and it means nothing on another host."""

    def call_at(self, when: float, callback: Callable[..., Any], /, *args: Any) -> Timer:
        """Call ``callback(*args)`` at the time ``when``."""


class LoopClock:
    """The clock of an event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def now(self) -> float:
        return self._loop.time()

    def call_at(self, when: float, callback: Callable[..., Any], /, *args: Any) -> Timer:
        return self._loop.call_at(when, callback, *args)


def keeps_real_time(loop: asyncio.AbstractEventLoop) -> bool:
    """False for a simulated loop, in whose time computing takes nothing."""
    return type(loop).time is asyncio.BaseEventLoop.time or type(loop).__module__.startswith("uvloop")


def precise_clock(loop: asyncio.AbstractEventLoop) -> Callable[[], float]:
    """A cheap clock for short durations. That of uvloop has only milliseconds. A simulated loop keeps its own."""
    return time.monotonic if keeps_real_time(loop) else loop.time


class Timers:
    """The named timers of one owner::

        timers.start("retry", 1.0, self._retry, peer)

    A timer replaces an earlier one of its name. ``name in timers`` tells whether it is still to come.
    """

    __slots__ = ("_clock", "_closed", "_running")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._running: dict[Hashable, Timer] = {}
        self._closed = False

    def start(self, name: Hashable, seconds: float, callback: Callable[..., Any], *args: Any) -> None:
        """Call ``callback(*args)`` in ``seconds``."""
        self.start_at(name, self._clock.now() + seconds, callback, *args)

    def ensure(self, name: Hashable, seconds: float, callback: Callable[..., Any], *args: Any) -> None:
        """Start a timer, unless one of that name is still to come."""
        if name not in self._running:
            self.start(name, seconds, callback, *args)

    def start_at(self, name: Hashable, when: float, callback: Callable[..., Any], *args: Any) -> None:
        """Call ``callback(*args)`` at the time ``when``."""
        self.cancel(name)
        if not self._closed:
            self._running[name] = self._clock.call_at(when, self._fire, name, callback, args)

    def cancel(self, name: Hashable) -> None:
        """Cancel a timer, if it runs."""
        timer = self._running.pop(name, None)
        if timer is not None:
            timer.cancel()

    def close(self) -> None:
        """Cancel all timers, and start none from now on."""
        self._closed = True
        for name in list(self._running):
            self.cancel(name)

    def __contains__(self, name: Hashable) -> bool:
        return name in self._running

    def __len__(self) -> int:
        return len(self._running)

    def _fire(self, name: Hashable, callback: Callable[..., Any], args: tuple[Any, ...]) -> None:
        del self._running[name]
        callback(*args)


class Calendar(LoopClock):
    """The clock of a program's own plans: reminders, schedules, and the timers and idle timeouts of entities.

    It shows the time of the node. Only the test kit has one that skips ahead.

    Attributes:
        skips_until_ms: It is about to reach this wall time.
    """

    skips_until_ms = 0

    def __init__(self, loop: asyncio.AbstractEventLoop, wall_ms: Callable[[], int]) -> None:
        super().__init__(loop)
        self._wall_ms = wall_ms

    def wall_ms(self) -> int:
        return self._wall_ms()
