"""The calls of one node to one target: a limited number in flight, and a queue of others that wait for a permit.

The limit keeps the queues of the target short. It grows while calls wait here although answers are quick. It shrinks
while answers are slow or rejections, so several nodes share a target without knowing of each other. A lowered limit
recovers with any answer that takes less time than the queue may. Otherwise a short queue of other nodes would hold it
down, and this node alone would reject calls. A host's store may need longer than that without any queue. So one timeout
after a host's limit was last lowered, it recovers with any answer that isn't slow.

A call is cheapest to reject when it arrives. So an overloaded throttle keeps its queue short, as CoDel does (Nichols
and Jacobson, 2012): it admits only calls that it expects to send within ``QUEUE_FRACTION`` of their timeout.

A *probe* is a request without work that passes the target's queues. The calls that it overtakes are in no queue.

The time between two answers is a service time only while calls wait here. Otherwise the target may have been idle.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Hashable
from enum import Enum, auto
from math import inf
from typing import Final

from msgspec import Struct

from barrel_p2p.entities.overload.estimator import ANY_METHOD, Estimator
from barrel_p2p.support.tables import add_count

KEY_LIMIT: Final = 32  # The first limit of the throttle of a key.
HOST_LIMIT: Final = 256  # The first limit of the throttle of a host. It fills the batches of a store.
QUEUE_FRACTION: Final = 0.1  # of a timeout. The most work that the queue of an overloaded throttle holds.
QUICK_FRACTION: Final = 0.02  # of a timeout. An answer within this time raises the limit.
JITTER: Final = 1.1  # So does an answer within this multiple of the quickest one.
SLOW_FRACTION: Final = 0.4  # of a timeout. A later answer lowers the limit.
MIN_LIMIT_FRACTION: Final = 1 / 8  # of the first limit. The target must always find its next calls waiting.


class Turn(Enum):
    """How the wait of a call has ended."""

    PERMITTED = auto()
    REJECTED = auto()
    EXPIRED = auto()


class LimitedCall(Struct, eq=False):
    """A call that began at ``since``."""

    key: Hashable
    host: Hashable
    timeout: float
    since: float
    turn: asyncio.Future[Turn]
    sent_at: float | None = None
    method: str = ANY_METHOD

    def end_wait(self, turn: Turn) -> None:
        if not self.turn.done():
            self.turn.set_result(turn)

    def set_result(self, _: object) -> None:
        """``Deadlines`` calls this at the timeout."""
        self.end_wait(Turn.EXPIRED)


class Outcome(Enum):
    """How a call has ended."""

    ANSWERED = auto()
    LATE = auto()  # It has timed out, or was rejected.
    UNKNOWN = auto()  # It was cancelled, for example.


class Throttle:
    """Limits the calls in flight to one target.

    A call must ``leave`` if it has used ``join`` or ``occupy``. Ask ``take`` whenever a permit may be free.

    Attributes:
        in_flight: The calls that hold a permit. Only the throttle changes it.
        queue: The calls that wait, the oldest first. Only the throttle changes it.
    """

    __slots__ = (
        "_estimator",
        "_first_limit",
        "_is_key",
        "_limit",
        "_lowered_at",
        "_methods_in_flight",
        "_methods_in_queue",
        "_quickest_answer_s",
        "_quickest_probe_s",
        "in_flight",
        "queue",
    )

    def __init__(self, now: float, *, is_key: bool) -> None:
        self._is_key = is_key
        self._first_limit = KEY_LIMIT if is_key else HOST_LIMIT
        self._limit: float = self._first_limit
        self._lowered_at = -inf
        self._quickest_answer_s = inf  # A distant target needs this time without any queue.
        self._quickest_probe_s = inf
        self._estimator = Estimator(now)
        self.in_flight: dict[LimitedCall, None] = {}
        self.queue: OrderedDict[LimitedCall, None] = OrderedDict()
        self._methods_in_flight: dict[str, int] = {}
        self._methods_in_queue: dict[str, int] = {}

    def is_empty(self) -> bool:
        return not (self.in_flight or self.queue)

    def is_congested(self, since: float, now: float) -> bool:
        """A throttle that still rejects calls may be empty for a moment. A new one would admit the whole rush again.

        So an empty throttle is congested if it has rejected a call ``since`` the previous check.
        """
        is_in_use = not self.is_empty() or self._estimator.missed_at >= since
        return bool(self.queue) or (is_in_use and self._estimator.margin_s(now) > 0)

    def rejects(self, timeout: float, now: float, method: str = ANY_METHOD) -> bool:
        """Decide on a new call. One call may always wait, because the calls in flight may be long polls."""
        if not self.queue:
            return False
        delay = now - next(iter(self.queue)).since
        return self._estimator.rejects(
            self._methods_in_queue,
            timeout,
            now,
            method=self._counted_as(method),
            delay=delay,
            reserve=1 - QUEUE_FRACTION,
        )

    def join(self, call: LimitedCall, now: float) -> bool:
        """Return whether there is a permit for the call. Otherwise it waits in the queue."""
        if not self.queue:
            if len(self.in_flight) < self._limit:
                return True
            self._estimator.resume(now)
        self.queue[call] = None
        add_count(self._methods_in_queue, self._counted_as(call.method), 1)
        return False

    def take(self) -> LimitedCall | None:
        """Remove the first call in the queue, if there is a permit for it."""
        if not self.queue or len(self.in_flight) >= self._limit:
            return None
        call = next(iter(self.queue))
        self._remove(call)
        return call

    def is_late(self, call: LimitedCall, now: float) -> bool:
        """Decide again on a call that has left the queue."""
        waited = now - call.since
        return self._estimator.rejects(
            self._methods_in_flight,
            call.timeout,
            now,
            method=self._counted_as(call.method),
            waited=waited,
            delay=waited,
        )

    def occupy(self, call: LimitedCall) -> None:
        self.in_flight[call] = None
        add_count(self._methods_in_flight, self._counted_as(call.method), 1)

    def leave(self, call: LimitedCall, outcome: Outcome, now: float, *, is_blamed: bool) -> None:
        """A call has ended. ``is_blamed``: If the call was slow, this throttle's target may have been the cause."""
        had_permit = call in self.in_flight
        self._remove(call)
        if call.sent_at is None:
            return
        seconds = now - call.sent_at
        if outcome is Outcome.ANSWERED and had_permit:
            self._quickest_answer_s = min(self._quickest_answer_s, seconds)
            self._on_served(call, seconds, self._quickest_answer_s, now)
        if is_blamed and outcome is Outcome.LATE:
            self._on_late(call, now)
        elif is_blamed and had_permit and seconds > self._slow_s(call.timeout):
            self._on_slow(now)

    def sent(self) -> list[LimitedCall]:
        """The calls that a probe would follow."""
        return [call for call in self.in_flight if call.sent_at is not None]

    def release(self, calls: list[LimitedCall], probed_at: float, now: float) -> bool:
        """A probe has overtaken these calls, so they are in no queue. Return whether that has freed a permit.

        Behind a full queue, each call may be sent too late for an answer. The probe then shows that the queue moves,
        and how fast. Otherwise the throttle would take this for an outage, and never shorten its queue.
        """
        overtaken = [call for call in calls if call in self.in_flight]
        for call in overtaken:
            self._remove(call)
            # A probe causes no work, so it has queued if any answer was quicker.
            self._quickest_probe_s = min(self._quickest_probe_s, self._quickest_answer_s, now - probed_at)
            self._on_served(call, now - probed_at, self._quickest_probe_s, now)
        if calls and not self._estimator.has_moved(now - probed_at, now):
            self._measure(calls[0], now)
        return bool(overtaken)

    def _counted_as(self, method: str) -> str:
        """The calls in the queues of a host wait for its loop and its store, whatever their methods are."""
        return method if self._is_key else ANY_METHOD

    def _remove(self, call: LimitedCall) -> None:
        if call in self.in_flight:
            del self.in_flight[call]
            add_count(self._methods_in_flight, self._counted_as(call.method), -1)
        elif call in self.queue:
            del self.queue[call]
            add_count(self._methods_in_queue, self._counted_as(call.method), -1)

    def _measure(self, call: LimitedCall, now: float) -> None:
        if self.queue:
            self._estimator.served(now, self._counted_as(call.method))
        else:
            self._estimator.moved(now)

    def _on_served(self, call: LimitedCall, seconds: float, quickest_s: float, now: float) -> None:
        """An answer or a probe shows that a call has left the queues within ``seconds``."""
        self._measure(call, now)
        if self._lacks_permits(now - seconds) and seconds < max(self._quick_s(call.timeout, now), quickest_s * JITTER):
            self._limit += 1  # It doubles in one round trip.

    def _lacks_permits(self, since: float) -> bool:
        """Whether calls wait, or a host's lowered limit has had calls rejected.

        A store answers in batches, and the first answer of a batch may empty the short queue of an overload.
        If only that answer raised the limit, it would grow by one in a round trip.
        """
        if self.queue:
            return True
        return not self._is_key and self._limit < self._first_limit and self._estimator.missed_at >= since

    def _quick_s(self, timeout: float, now: float) -> float:
        """An answer within this time raises the limit."""
        if self._limit >= self._first_limit:
            return timeout * QUICK_FRACTION
        if self._is_key or now < self._lowered_at + timeout:
            return timeout * QUEUE_FRACTION
        return timeout * SLOW_FRACTION

    def _slow_s(self, timeout: float) -> float:
        """A later answer lowers the limit. A host's store may need the time of the quickest one without any queue."""
        if self._is_key:
            return timeout * SLOW_FRACTION
        return max(timeout * SLOW_FRACTION, self._quickest_answer_s * JITTER)

    def _on_late(self, call: LimitedCall, now: float) -> None:
        if self.queue and call.timeout < inf:
            self._estimator.missed(call.timeout, now)
        self._drop_unused_permits()
        self._lower_limit(now)

    def _on_slow(self, now: float) -> None:
        if self._is_key:  # A host with a slow store needs its permits, because they fill the batches.
            self._drop_unused_permits()
        self._lower_limit(now)

    def _drop_unused_permits(self) -> None:
        """They would delay the effect of a lower limit."""
        self._limit = min(self._limit, len(self.in_flight) + 1)

    def _lower_limit(self, now: float) -> None:
        self._lowered_at = now
        self._limit = max(self._first_limit * MIN_LIMIT_FRACTION, self._limit - 0.5)  # It halves in one round trip.
