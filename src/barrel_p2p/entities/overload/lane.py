"""The calls of one node to one target: a limited number in flight, and a line of others that wait for a place.

The limit keeps the queues of the target short. It grows while calls wait here although answers are quick. It shrinks
while answers are slow or rejections, so several nodes share a target without knowing of each other. A lowered limit
recovers with any answer that takes less time than the line may. Otherwise a short queue of other nodes would hold it
down, and this node alone would reject calls.

A call is cheapest to reject when it arrives. So an overloaded lane keeps its line short, as CoDel does (Nichols and
Jacobson, 2012): it admits only calls that it expects to send within ``LINE_FRACTION`` of their timeout.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Hashable
from math import inf
from typing import Final

from msgspec import Struct

from barrel_p2p.entities.overload.estimator import Estimator

KEY_LIMIT: Final = 32  # The first limit of the lane of a key.
HOST_LIMIT: Final = 256  # The same for a host. It fills the batches of a store.
LINE_FRACTION: Final = 0.1  # of a timeout. The most work that the line of an overloaded lane holds.
QUICK_FRACTION: Final = 0.02  # of a timeout. An answer within this time raises the limit.
JITTER: Final = 1.1  # So does an answer within this multiple of the quickest one.
SLOW_FRACTION: Final = 0.4  # of a timeout. A later answer lowers the limit.
MIN_LIMIT_FRACTION: Final = 1 / 8  # of the first limit. The target must always find its next calls waiting.


class LimitedCall(Struct, eq=False):
    """A call that began at ``since``. Its ``turn`` ends with True for a place, and with False for a rejection."""

    key: Hashable
    host: Hashable
    timeout: float
    since: float
    turn: asyncio.Future[object]
    sent_at: float | None = None

    def set_result(self, outcome: object) -> None:
        if not self.turn.done():
            self.turn.set_result(outcome)


class Lane:
    """A call must ``leave`` if it has used ``join`` or ``occupy``. Ask ``take`` whenever a place may be free.

    Attributes:
        in_flight: The calls that hold a place. Only the lane changes it.
        line: The calls that wait, the oldest first. Only the lane changes it.
    """

    __slots__ = ("_estimator", "_first_limit", "_is_key", "_limit", "_quickest_s", "in_flight", "line")

    def __init__(self, now: float, *, is_key: bool) -> None:
        self._is_key = is_key
        self._first_limit = KEY_LIMIT if is_key else HOST_LIMIT
        self._limit: float = self._first_limit
        self._quickest_s = {"answer": inf, "probe": inf}  # A distant target needs this time without any queue.
        self._estimator = Estimator(now)
        self.in_flight: dict[LimitedCall, bool] = {}
        self.line: OrderedDict[LimitedCall, None] = OrderedDict()

    def is_empty(self) -> bool:
        return not (self.in_flight or self.line)

    def is_congested(self, since: float, now: float) -> bool:
        """A lane that still rejects calls may be empty for a moment. A new lane would admit the whole rush again.

        So an empty lane is congested if it has rejected a call ``since`` the previous look.
        """
        is_in_use = not self.is_empty() or self._estimator.missed_at >= since
        return bool(self.line) or (is_in_use and self._estimator.margin_s(now) > 0)

    def rejects(self, timeout: float, now: float) -> bool:
        """Decide on a new call. The first in line may always wait, because the calls in flight may be long polls."""
        if not self.line:
            return False
        delay = now - next(iter(self.line)).since
        return self._estimator.rejects(len(self.line), timeout, now, delay=delay, reserve=1 - LINE_FRACTION)

    def join(self, call: LimitedCall) -> bool:
        """Return whether there is a place for the call. Otherwise it waits in line."""
        if self.line or len(self.in_flight) >= self._limit:
            self.line[call] = None
        return not self.line

    def take(self) -> LimitedCall | None:
        """Remove the first call in line, if there is a place for it."""
        return self.line.popitem(last=False)[0] if self.line and len(self.in_flight) < self._limit else None

    def is_late(self, call: LimitedCall, now: float) -> bool:
        """Decide again on a call that has left the line."""
        waited = now - call.since
        return self._estimator.rejects(len(self.in_flight), call.timeout, now, waited=waited, delay=waited)

    def occupy(self, call: LimitedCall) -> None:
        self.in_flight[call] = True

    def leave(self, call: LimitedCall, now: float, *, is_answered: bool, is_late: bool, is_blamed: bool) -> None:
        """A call has ended. It is neither answered nor late if it was cancelled, for example.

        ``is_blamed``: If the call was slow, this lane's target may have been the cause.
        """
        self.line.pop(call, None)
        had_place = self.in_flight.pop(call, False)
        if call.sent_at is None:
            return
        if is_answered and had_place:
            self._served(call, "answer", now - call.sent_at, now)
        if is_blamed and is_late and self.line and call.timeout < inf:
            self._estimator.missed(call.timeout, now)
        if is_blamed and (is_late or (had_place and now - call.sent_at > call.timeout * SLOW_FRACTION)):
            if is_late or self._is_key:  # A host with a slow store needs its places, because they fill the batches.
                self._limit = min(self._limit, len(self.in_flight) + 1)  # Unused places would delay the effect.
            self._limit = max(self._first_limit * MIN_LIMIT_FRACTION, self._limit - 0.5)  # It halves in one round trip.

    def sent(self) -> list[LimitedCall]:
        """The calls that a probe would follow."""
        return [call for call in self.in_flight if call.sent_at is not None]

    def release(self, calls: list[LimitedCall], probed_at: float, now: float) -> bool:
        """A probe has overtaken these calls, so they are in no queue. Return whether that has freed a place.

        Behind a full line, each call may be sent too late for an answer. The probe then shows that the queue moves, and
        at which pace. Otherwise the lane would take this for an outage, and never shorten its line.
        """
        calls = [call for call in calls if call in self.in_flight]
        for call in calls:
            del self.in_flight[call]
            self._served(call, "probe", now - probed_at, now)
        if not self._estimator.has_moved(now - probed_at, now):
            self._estimator.served(now)
        return bool(calls)

    def _served(self, call: LimitedCall, sign: str, seconds: float, now: float) -> None:
        """An answer or a probe shows that a call has left the queues within ``seconds``.

        A probe causes no work, so it has queued if any answer was quicker.
        """
        self._estimator.served(now)
        self._quickest_s[sign] = min(self._quickest_s[sign], self._quickest_s["answer"], seconds)
        quick_s = call.timeout * (LINE_FRACTION if self._limit < self._first_limit else QUICK_FRACTION)
        if self.line and seconds < max(quick_s, self._quickest_s[sign] * JITTER):
            self._limit += 1  # It doubles in one round trip.
