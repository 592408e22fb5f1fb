"""Decides whether an entity begins a call that it has taken from its mailbox.

The request of a call with a timeout is ``{'$within', Seconds, Request}``. The time counts from when the process first
sees the call in its mailbox, so a deadline is never too early, and no clocks are compared. A caller who times out also
removes its monitor. A call is dropped if either shows that nobody waits, as Orleans drops expired messages.
The call of a stream has no timeout, so only its monitor shows that.

Calls that wait for their ``max_concurrency`` have left the mailbox. A ``CallQueue`` orders them by the same deadlines.
"""

from __future__ import annotations

from itertools import islice
from typing import Any, Final

from barrel_p2p.entities.overload.estimator import ANY_METHOD, EVIDENCE_FRACTION, Estimator, InFlight
from barrel_p2p.entities.request import Call, call_in
from barrel_p2p.errors import Refused
from barrel_p2p.process.call import OVERLOADED
from barrel_p2p.process.process import Process
from barrel_p2p.servers.results import NOREPLY

SCAN_INTERVAL_S: Final = 0.05  # A mailbox that drains more quickly than this is never scanned.
#: An overloaded mailbox keeps this share of a call's timeout in reserve. Without it, each long job makes the calls
#: behind it time out, and their retries keep the overload alive. A larger share rejects batches that fit their timeout.
RESERVE: Final = 0.4

SHED: Final = Refused(OVERLOADED)


def verdict_on(
    call: Call, timeout: float, mailbox_delay: MailboxDelay | None, store: InFlight, now: float, *, awaited: bool
) -> Any:
    """None if a call may begin. Otherwise its result: ``NOREPLY`` drops it, and ``SHED`` rejects it."""
    if mailbox_delay is not None:
        return mailbox_delay.take(call, timeout, store, now, awaited=awaited)
    if not awaited:
        return NOREPLY
    return SHED if store.rejects(timeout, now) else None


class MailboxDelay:
    """How long the calls in one mailbox have waited. It exists only while there are messages, or an overload."""

    __slots__ = (
        "_arrivals",
        "_estimator",
        "_has_queue",
        "_is_serving",
        "_method",
        "_scanned_at",
        "_seen_at",
        "_timeout",
        "_updated_arrivals",
        "_updated_at",
        "_waited",
    )

    def __init__(self, now: float) -> None:
        self._seen_at: dict[bytes, float] = {}  # by the reference of the call
        self._scanned_at = now
        self._arrivals = 0  # The number of messages that had arrived by the last scan.
        self._updated_at = now
        self._updated_arrivals = 0  # The number of messages that had arrived by the last update.
        self._estimator = Estimator(now)
        self._is_serving = False
        self._method = ANY_METHOD  # of the call that has begun last
        self._timeout = 0.0  # of that call
        self._waited = 0.0  # by that call
        self._has_queue = True

    def update(self, process: Process, now: float, *, has_deferred_calls: bool) -> bool:
        """The process is ready for its next message. Return whether it still needs this object."""
        if self._is_serving:
            self._is_serving = False
            self._estimator.served(now, self._method)
        self._has_queue = has_deferred_calls or bool(process.mailbox)
        arrivals = process.taken + len(process.mailbox)
        if not self._has_queue:
            self._seen_at.clear()
        elif now - self._scanned_at >= SCAN_INTERVAL_S:
            self._scan(process, arrivals, now)
        self._updated_at = now
        self._updated_arrivals = arrivals
        return self._has_queue or self._estimator.margin_s(now) > 0

    def _scan(self, process: Process, arrivals: int, now: float) -> None:
        new = max(0, arrivals - self._arrivals)
        self._arrivals = arrivals
        self._scanned_at = now
        for behind, message in enumerate(islice(reversed(process.mailbox), new)):
            call = call_in(message)
            if call is None or call.timeout is None:
                continue
            if call.ref is None or call.ref in self._seen_at:
                return
            was_there = arrivals - behind <= self._updated_arrivals
            self._seen_at[call.ref] = self._updated_at if was_there else now

    def take(self, call: Call, timeout: float, store: InFlight, now: float, *, awaited: bool) -> Any:
        """A call leaves the mailbox. The result is that of ``verdict_on``."""
        estimator = self._estimator
        waited = self.end_wait(call, now)
        if not awaited or waited > timeout:
            self._caller_left(timeout, waited, now)
            return NOREPLY
        estimator.resume(now)
        is_late = self._has_queue and estimator.rejects(
            {}, timeout, now, method=call.method, waited=waited, delay=waited, reserve=RESERVE
        )
        if is_late or store.rejects(timeout, now, waited):
            return SHED
        self._is_serving = True
        self._method = call.method
        self._timeout = timeout
        self._waited = waited
        return None

    def keep_waiting(self, call: Call, now: float) -> None:
        """Count the wait for a caller's busy channel as time in the mailbox."""
        if call.ref is not None and call.timeout is not None:
            self._seen_at.setdefault(call.ref, now)

    def end_wait(self, call: Call, now: float) -> float:
        """Forget a call, and return the seconds that it has spent in the mailbox."""
        return now - self._seen_at.pop(call.ref or b"", now)

    def interrupted(self, now: float) -> None:
        """The running call was cancelled, because its caller has left."""
        if self._is_serving:
            self._is_serving = False
            self._estimator.interrupted(now, self._method)
            self._caller_left(self._timeout, self._waited, now)

    def _caller_left(self, timeout: float, waited: float, now: float) -> None:
        """That shows an overload only if the call has waited long."""
        unseen_s = self._estimator.service_time_s(self._method)  # It may have arrived during the last call.
        if waited + unseen_s >= timeout * EVIDENCE_FRACTION:
            self._estimator.missed(timeout, now)
