"""Decides whether a host as a whole is too far behind for a call of a running entity.

A call waits on its way (``lag``), in a mailbox, and for the store. When the sum grows long, the host warns the calling
node, which then bounds its further calls (``routing.throttle``). This is like explicit congestion notification in TCP:
the calls that wait already are still answered. The host refuses calls only if a warning isn't enough.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.hosting.health import Health
from barrel_p2p.entities.hosting.lag import CallerLags
from barrel_p2p.entities.record.waits import StoreWaits
from barrel_p2p.entities.routing.windows import LIFE_SHARE, PATIENCE
from barrel_p2p.entities.wire import BUSY, WARNING_S, to_ms
from barrel_p2p.term.types import Atom

# These are shares of a call's timeout.
WARNING_SHARE: Final = 0.3  # Warnings begin when calls wait for so long,
RENEWAL_SHARE: Final = 0.1  # and go on while they wait for so long.
SHARED_SHARE: Final = 0.05  # But the calls of all keys must wait for so long.

BEHIND_S: Final = 0.1  # Refusals slow the starts down at most so often.


class Admission:
    """The admission of calls for one kind. While it refuses calls, it tells ``behind`` whether the store queues."""

    def __init__(
        self,
        context: ServiceContext,
        waits: StoreWaits,
        health: Health,
        send: Callable[[Atom, Any], None],
        behind: Callable[[bool], None],
    ) -> None:
        self._now = context.now
        self._waits = waits
        self._health = health
        self._send = send
        self.lags = CallerLags(context, send)
        self._warned: dict[Atom, float] = {}  # the longest timeout of which each node was warned
        self._behind = behind
        self._warned_at = self._behind_at = -inf

    def refuses(self, caller: Atom, timeout: float, waited: float) -> bool:
        """Whether to refuse a call that has been in its mailbox for ``waited`` seconds."""
        now = self._now()
        lag = self.lags.arrived(caller, now)
        if lag + self._waits.meter.mean_s <= timeout * SHARED_SHARE:
            return False
        in_store = self._waits.meter.delay_s(now)
        shared = self.lags.delay_s(caller, lag) + in_store  # A long mailbox alone is the matter of its own key.
        share = RENEWAL_SHARE if now - self._warned_at < timeout * LIFE_SHARE else WARNING_SHARE
        if shared > timeout * SHARED_SHARE and shared + waited > timeout * share:
            self._warn(caller, timeout, now)
        is_too_late = lag + in_store + waited > timeout
        is_refused = is_too_late or self.lags.refuses(caller, lag, timeout, now) or self._waits.refuses(timeout, now)
        if is_refused and now - self._behind_at >= BEHIND_S:
            self._behind_at = now
            self._behind(in_store > timeout * SHARED_SHARE)
        return is_refused

    def _warn(self, caller: Atom, timeout: float, now: float) -> None:
        """Timeouts that are far apart get a warning each."""
        if now - self._warned_at >= WARNING_S / 2:
            self._warned.clear()
            self._warned_at = now
        if timeout > self._warned.get(caller, 0.0) * PATIENCE:
            self._warned[caller] = timeout
            self._send(caller, (BUSY, self._health.count_busy(), to_ms(timeout)))
