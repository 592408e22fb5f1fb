"""Keeps an entity from working for callers who have left, and sheds the calls that it can't answer in time.

The request of a call with a timeout is ``{'$within', Seconds, Request}``. The time counts from when the process first
sees the call in its mailbox, so a deadline is never too early, and no clocks are compared. A caller who times out also
removes its monitor. A call is dropped if either shows that nobody waits, as Orleans drops expired messages.
The call of a stream has no timeout, so only its monitor shows that.

Dropping alone would let each call begin just before its deadline, and end after it. So an overloaded entity refuses the
calls that have waited for more than half their timeouts, much as CoDel does (Nichols and Jacobson, 2012). A shorter
limit would refuse for ever a pool of workers that keeps the entity busy, although each of its calls ends in time.
A call that arrives during a slow method waits unseen. So the entity also refuses the calls that might end too late.

An entity counts as overloaded from one of these signs on, until it has refused nothing for half a timeout and one call:

- A call has expired in the mailbox.
- A call has waited for half its timeout, and the mailbox keeps growing. After a burst or a pause, it shrinks.
- Callers keep cancelling the calls in the mailbox. They have less patience than their timeouts say. The entity
  forgets this unless they cancel again. While it refuses them, it can't see whether they have left.

Calls with at least twice the timeout of those that gave the sign only wait.
"""

from __future__ import annotations

from itertools import islice
from math import inf
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.errors import Refused
from barrel_p2p.process.call import GEN_CALL, OVERLOADED, WITHIN, call_reference, reply_address
from barrel_p2p.process.process import Process
from barrel_p2p.process.results import NOREPLY
from barrel_p2p.term.types import Atom, Pid

SCAN_INTERVAL_S: Final = 0.05  # A mailbox that drains more quickly than this is never scanned.
SAMPLE_S: Final = 0.5  # The length of a mailbox is noted at most so often.
STEADY: Final = 3  # So many samples in a row make a trend.
PATIENCE_SHARE: Final = 0.8  # The patience of callers that cancel counts for this share of their timeout.

SHED: Final = Refused(OVERLOADED)


def is_timed(request: Any) -> bool:
    """Whether a request has the form ``{'$within', Seconds, Request}``."""
    if type(request) is not tuple or len(request) != 3:
        return False
    return type(request[0]) is Atom and request[0] == WITHIN and type(request[1]) in (float, int)


def is_awaited(process: Process, from_: Any, ref: bytes) -> bool:
    """Whether the caller of a call still waits."""
    runtime = process.runtime
    if ref in runtime.aliases:
        return True
    peer = runtime.peers.get(from_[0].node)
    if peer is not None and ref in peer.watched:
        return True
    return any(ref in other.watched for other in runtime.peers.values())  # A proxy monitors in place of its caller.


class _Trend(Struct, gc=False):
    """Samples of a mailbox."""

    sampled_at: float
    length: int = 0
    growths: int = 0  # So many samples in a row were longer than the one before.
    leavers: float = 0.0  # It is above 0 if more than a fifth of the callers in this sample have left.
    leavings: int = 0  # So many such samples came in a row.

    def sample(self, length: int, now: float) -> None:
        if now - self.sampled_at >= SAMPLE_S:
            self.growths = self.growths + 1 if length > self.length else 0
            self.leavings = self.leavings + 1 if self.leavers > 0 else 0
            self.length, self.leavers, self.sampled_at = length, 0.0, now


class _Overload(Struct, gc=False):
    timeout: float  # The longest one of the calls that gave a sign.
    seen_at: float  # The last sign or refusal came then.
    patience_s: float = inf  # Callers have cancelled after so long.
    cancelled_at: float = -inf


class Backlog:
    """How long the calls in one mailbox have waited. It exists only while there are messages, or an overload."""

    __slots__ = ("_arrivals", "_began_at", "_last_s", "_overload", "_pace_s", "_scanned_at", "_seen_at", "_trend")

    def __init__(self, now: float) -> None:
        self._seen_at: dict[bytes, float] = {}  # by the reference of the call
        self._scanned_at = now
        self._arrivals = 0  # The process had got so many messages at the last scan.
        self._trend = _Trend(now)
        self._overload: _Overload | None = None
        self._began_at: float | None = None  # of the call that runs
        self._last_s = 0.0  # The last call has taken so long.
        self._pace_s = 0.0  # The last two have each taken at least so long, and the next one has waited for them.

    def scan(self, process: Process, now: float) -> None:
        """Note the calls that have arrived since the last scan."""
        self._call_ended(now)
        if now - self._scanned_at < SCAN_INTERVAL_S:
            return
        self._trend.sample(len(process.mailbox), now)
        arrivals = process.taken + len(process.mailbox)
        new, self._arrivals, self._scanned_at = max(0, arrivals - self._arrivals), arrivals, now
        for message in islice(reversed(process.mailbox), new):
            match message:
                case (kind, (Pid(), _) as from_, request) if is_timed(request) and kind == GEN_CALL:
                    ref = call_reference(from_, reply_address(*from_))
                    if ref is None or ref._etf in self._seen_at:
                        return
                    self._seen_at[ref._etf] = now

    def outlasts_pause(self, now: float) -> bool:
        """The mailbox is empty. Return whether the entity is still overloaded."""
        self._call_ended(now)
        if self._current(now) is None:
            return False
        self._seen_at, self._trend, self._pace_s = {}, _Trend(now), 0.0
        return True

    def _call_ended(self, now: float) -> None:
        if self._began_at is not None:
            took, self._began_at = now - self._began_at, None
            self._pace_s, self._last_s = min(took, self._last_s), took

    def take(self, ref: bytes, now: float) -> float:
        """A call leaves the mailbox. Return for how long it has waited."""
        return now - self._seen_at.pop(ref, now)

    def verdict(self, waited: float, timeout: float, now: float, *, is_awaited: bool) -> Any:
        """None if a call may begin. Otherwise its result: ``NOREPLY`` drops it, and ``SHED`` refuses it."""
        trend = self._trend
        trend.leavers += -0.25 if is_awaited else 1
        if not is_awaited or waited > timeout:
            if waited > timeout / 2:
                self._mark(min(waited, timeout), now)
            elif trend.leavings >= STEADY:
                self._mark(timeout, now).patience_s = waited
            if self._overload is not None and waited >= self._overload.patience_s / 2:
                self._overload.cancelled_at = now
            return NOREPLY
        if trend.growths >= STEADY and waited > timeout / 2:
            self._mark(timeout, now)
        overload = self._current(now)
        if overload is None or overload.timeout <= timeout / 2 or waited <= self._longest_wait(overload, timeout, now):
            self._began_at = now
            return None
        overload.seen_at = now
        return SHED

    def _longest_wait(self, overload: _Overload, timeout: float, now: float) -> float:
        """A call may have waited unseen for one call before it, and takes as long itself."""
        is_hasty = now - overload.cancelled_at <= timeout * PATIENCE_SHARE
        patience = min(timeout, overload.patience_s) if is_hasty else timeout
        return min(patience / 2, timeout - 2 * self._pace_s)

    def _current(self, now: float) -> _Overload | None:
        if self._overload is not None and now - self._overload.seen_at > self._overload.timeout / 2 + self._last_s:
            self._overload = None
        return self._overload

    def _mark(self, timeout: float, now: float) -> _Overload:
        overload = self._overload = self._current(now) or _Overload(timeout, now)
        overload.timeout, overload.seen_at = max(overload.timeout, timeout), now
        return overload
