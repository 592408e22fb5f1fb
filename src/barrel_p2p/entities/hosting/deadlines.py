"""Keeps an entity from working for callers who have left, and sheds the calls that it can't answer in time.

The request of a call with a timeout is ``{'$within', Seconds, Request}``. The time counts from when the process first
sees the call in its mailbox, so a deadline is never too early, and no clocks are compared. A caller who times out also
removes its monitor. A call is dropped if either shows that nobody waits, as Orleans drops expired messages.
The call of a stream has no timeout, so only its monitor shows that.

Dropping alone would let each call begin just before its deadline, and end after it. So an entity counts as overloaded
when a call has expired in its mailbox, or has waited for half its timeout while the mailbox keeps growing. Until its
mailbox is empty again, it then refuses the calls that have waited for more than a small share of their timeouts, as
CoDel does (Nichols and Jacobson, 2012). After a burst or a pause the mailbox shrinks, so its calls only wait. So do
calls with at least twice the timeout of those that have marked the entity.
"""

from __future__ import annotations

from itertools import islice
from typing import Any, Final

from barrel_p2p.errors import Refused
from barrel_p2p.process.call import GEN_CALL, OVERLOADED, WITHIN, call_reference, reply_address
from barrel_p2p.process.process import Process
from barrel_p2p.process.results import NOREPLY
from barrel_p2p.term.types import Atom, Pid

SCAN_INTERVAL_S: Final = 0.05  # A mailbox that drains more quickly than this is never scanned.
TARGET_SHARE: Final = 0.1  # An overloaded entity lets a call wait for this share of its timeout.
SAMPLE_S: Final = 0.5  # The length of a mailbox is noted at most so often.
GROWING: Final = 3  # A mailbox keeps growing if so many samples in a row were longer than the one before.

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


class Backlog:
    """How long the calls in one mailbox have waited. It exists only while that mailbox has messages."""

    __slots__ = ("_arrivals", "_expired_s", "_growths", "_length", "_sampled_at", "_scanned_at", "_seen_at")

    def __init__(self, now: float) -> None:
        self._seen_at: dict[bytes, float] = {}  # by the reference of the call
        self._scanned_at = self._sampled_at = now
        self._length = self._growths = 0
        self._arrivals = 0  # The process had got so many messages at the last scan.
        self._expired_s = 0.0  # The longest time after which a call has expired here, or was about to.

    def scan(self, process: Process, now: float) -> None:
        """Note the calls that have arrived since the last scan."""
        if now - self._scanned_at < SCAN_INTERVAL_S:
            return
        if now - self._sampled_at >= SAMPLE_S:
            self._growths = self._growths + 1 if len(process.mailbox) > self._length else 0
            self._length, self._sampled_at = len(process.mailbox), now
        arrivals = process.taken + len(process.mailbox)
        new, self._arrivals, self._scanned_at = max(0, arrivals - self._arrivals), arrivals, now
        for message in islice(reversed(process.mailbox), new):
            match message:
                case (kind, (Pid(), _) as from_, request) if is_timed(request) and kind == GEN_CALL:
                    ref = call_reference(from_, reply_address(*from_))
                    if ref is None or ref._etf in self._seen_at:
                        return
                    self._seen_at[ref._etf] = now

    def take(self, ref: bytes, now: float) -> float:
        """A call leaves the mailbox. Return for how long it has waited."""
        return now - self._seen_at.pop(ref, now)

    def verdict(self, waited: float, timeout: float, *, is_awaited: bool) -> Any:
        """None if a call may begin. Otherwise its result: ``NOREPLY`` drops it, and ``SHED`` refuses it."""
        if not is_awaited or waited > timeout:
            if waited > timeout / 2:  # a caller who leaves early was cancelled
                self._expired_s = max(self._expired_s, min(waited, timeout))
            return NOREPLY
        if self._growths >= GROWING and waited > timeout / 2:
            self._expired_s = max(self._expired_s, timeout)
        return SHED if self._expired_s > timeout / 2 and waited > timeout * TARGET_SHARE else None
