"""Virtual time. Events run in the order of their milliseconds, and within one in the order in which they were made.

A simulation has millions of events, and with thousands of nodes many of them fall into the same millisecond. Each
millisecond therefore has a list, which is faster than one heap of all events.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from typing import Any, Final

MIN_CANCELLED: Final = 100  # events before they are removed, as in asyncio


class Clock:
    """Runs functions when they are due::

        clock.after(500, member.stop)
        clock.run(until_ms=60_000)

    Attributes:
        ms: The present time.
        passed: The number of events so far.
    """

    def __init__(self) -> None:
        self.ms = 0
        self.passed = 0
        self._due: dict[int, list[tuple[Callable[..., None], tuple[Any, ...]]]] = {}
        self._times: list[int] = []  # heap of the keys of ``_due``
        self._cancellations_left = MIN_CANCELLED  # until the next removal

    @property
    def seconds(self) -> float:
        return self.ms / 1000

    def at(self, ms: int, run: Callable[..., None], *args: Any) -> None:
        """Call ``run(*args)`` at ``ms``, or as soon as possible if that time has passed."""
        if ms < self.ms:
            ms = self.ms
        due = self._due.get(ms)
        if due is None:
            self._due[ms] = [(run, args)]
            heappush(self._times, ms)
        else:
            due.append((run, args))

    def after(self, ms: float, run: Callable[..., None], *args: Any) -> None:
        """Call ``run(*args)`` in ``ms`` milliseconds."""
        self.at(self.ms + int(ms), run, *args)

    def record_cancelled(self, is_cancelled: Callable[[tuple[Any, ...]], bool]) -> None:
        """An event was cancelled. Once there may be as many as others, remove those whose arguments say so."""
        self._cancellations_left -= 1
        if self._cancellations_left:
            return
        kept = {ms: [(run, args) for run, args in due if not is_cancelled(args)] for ms, due in self._due.items()}
        self._due = {ms: due for ms, due in kept.items() if due}
        self._times = list(self._due)
        heapify(self._times)
        self._cancellations_left = max(MIN_CANCELLED, sum(map(len, self._due.values())))

    def run(self, until_ms: int) -> None:
        """Run all events up to and including ``until_ms``."""
        while self._times and self._times[0] <= until_ms:
            self.step()
        self.ms = until_ms

    def step(self) -> bool:
        """Run the events that are due next. Return False if there are none."""
        if not self._times:
            return False
        self.ms = heappop(self._times)
        due = self._due.pop(self.ms)
        self.passed += len(due)
        for run, args in due:
            run(*args)
        return True


class MemberClock:
    """The monotonic clock of one member. It shows ``time * rate + offset``."""

    __slots__ = ("_clock", "_offset", "_rate")

    def __init__(self, clock: Clock, rate: float, offset: float) -> None:
        self._clock = clock
        self._rate = rate
        self._offset = offset

    def now(self) -> float:
        return self._clock.ms / 1000 * self._rate + self._offset

    def call_at(self, when: float, callback: Callable[..., Any], /, *args: Any) -> Alarm:
        alarm = Alarm(callback, args)
        due = -int(-(when - self._offset) / self._rate * 1000 // 1)  # rounded up: a timer never fires early
        self._clock.at(max(due, self._clock.ms + 1), alarm.ring)
        return alarm


class Alarm:
    """A timer of a member."""

    __slots__ = ("_args", "_callback")

    def __init__(self, callback: Callable[..., Any], args: tuple[Any, ...]) -> None:
        self._callback: Callable[..., Any] | None = callback
        self._args = args

    def cancel(self) -> None:
        self._callback = None

    @property
    def is_cancelled(self) -> bool:
        return self._callback is None

    def ring(self) -> None:
        if self._callback is not None:
            self._callback(*self._args)
