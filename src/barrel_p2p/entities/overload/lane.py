"""The calls of one node to one target: a limited number in flight, and a line of others that wait for a place.

The limit keeps the queues of the target short. It grows while calls wait here although answers are quick. It shrinks
while answers are slow or rejections, so several nodes share a target without knowing of each other.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from math import inf
from typing import Final, Generic, TypeVar

from barrel_p2p.entities.overload.estimator import MARGIN_FRACTION, Estimator

QUICK_FRACTION: Final = 0.1  # of a timeout. An answer within this time raises the limit.
SLOW_FRACTION: Final = 0.4  # of a timeout. A later answer lowers the limit.
MIN_LIMIT_FRACTION: Final = 1 / 8  # of the first limit. The target must always find its next calls waiting.


class Call:
    """A call that began at ``since``. ``sent_at`` is None until it has passed all its lanes."""

    __slots__ = ("sent_at", "since", "timeout")

    def __init__(self, timeout: float, since: float) -> None:
        self.timeout = timeout
        self.since = since
        self.sent_at: float | None = None


C = TypeVar("C", bound=Call)


class Lane(Generic[C]):
    """Each call that ``enter`` has seen must ``leave``. Call ``advance`` whenever a place may have become free.

    Attributes:
        line: The calls that wait, the oldest first. Only the lane changes it.
    """

    __slots__ = ("_estimator", "_in_flight", "_limit", "_min_limit", "_waking", "line")

    def __init__(self, limit: int, now: float) -> None:
        self._limit: float = limit
        self._min_limit = limit * MIN_LIMIT_FRACTION
        self._estimator = Estimator(now)
        self._in_flight: dict[C, None] = {}
        self._waking: set[C] = set()  # These calls have got a place, and a new call must not overtake their tasks.
        self.line: OrderedDict[C, None] = OrderedDict()

    def is_empty(self) -> bool:
        return not (self._in_flight or self.line)

    def rejects(self, timeout: float, now: float) -> bool:
        """Decide on a new call. The first in line may always wait, because the calls in flight may be long polls."""
        if not self.line:
            return False
        ahead = len(self._in_flight) + len(self.line)
        return self._estimator.rejects(ahead, timeout, now, delay=now - next(iter(self.line)).since)

    def enter(self, call: C) -> bool:
        """Return whether the call has a place. Otherwise it waits in line."""
        has_place = not (self.line or self._waking) and len(self._in_flight) < self._limit
        (self._in_flight if has_place else self.line)[call] = None
        return has_place

    def advance(self, now: float) -> Iterator[tuple[C, bool]]:
        """Yield the calls whose wait is over: with True if they have a place, and with False if they are rejected."""
        while self.line and len(self._in_flight) < self._limit:
            call, _ = self.line.popitem(last=False)
            waited, margin = now - call.since, self._estimator.margin_s(now)
            ahead = len(self._in_flight) * (2 if margin else 1)  # Several keys don't answer in order.
            is_late = self._estimator.rejects(ahead, call.timeout, now, waited=waited, delay=waited)
            # Calls that are sent at the last moment all time out. The lane would never learn its pace.
            is_late |= waited + min(margin, call.timeout * MARGIN_FRACTION) > call.timeout
            if not is_late:
                self._in_flight[call] = None
                self._waking.add(call)
            yield call, not is_late

    def woke(self, call: C) -> None:
        self._waking.discard(call)

    def leave(self, call: C, now: float, *, is_answered: bool = False, is_late: bool = False) -> None:
        """A call has ended. It is neither answered nor late if it was cancelled, for example."""
        self.line.pop(call, None)
        had_place = call in self._in_flight
        self._in_flight.pop(call, None)
        if call.sent_at is None:
            return
        if is_answered and had_place:
            self._served(call, now - call.sent_at, now)
        if is_late and self.line and call.timeout < inf:
            self._estimator.missed(call.timeout, now)
        if is_late or (had_place and now - call.sent_at > call.timeout * SLOW_FRACTION):
            self._limit = max(self._min_limit, self._limit - 0.5)  # It halves in one round trip.

    def sent(self) -> list[C]:
        """The calls that a probe would follow."""
        return [call for call in self._in_flight if call.sent_at is not None]

    def release(self, calls: list[C], probed_at: float, now: float) -> bool:
        """A probe has overtaken these calls, so they are in no queue. Return whether that has freed a place."""
        calls = [call for call in calls if call in self._in_flight]
        for call in calls:
            del self._in_flight[call]
            self._served(call, now - probed_at, now)
        return bool(calls)

    def _served(self, call: C, seconds: float, now: float) -> None:
        self._estimator.served(now)
        if self.line and seconds < call.timeout * QUICK_FRACTION:
            self._limit += 1  # It doubles in one round trip.
