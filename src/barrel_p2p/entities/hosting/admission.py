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
from barrel_p2p.entities.record.meter import BURST_SHARE
from barrel_p2p.entities.record.waits import StoreWaits
from barrel_p2p.entities.wire import BUSY, WARNING_S, to_ms
from barrel_p2p.term.types import Atom

WARNING_SHARE: Final = 0.3  # A node is warned when its calls wait for this share of their timeouts.


class Admission:
    """The admission of calls for one kind."""

    def __init__(
        self, context: ServiceContext, waits: StoreWaits, health: Health, send: Callable[[Atom, Any], None]
    ) -> None:
        self._now = context.now
        self._waits = waits
        self._health = health
        self._send = send
        self.lags = CallerLags(context, send)
        self._warned: set[Atom] = set()
        self._warned_until = -inf

    def refuses(self, caller: Atom, timeout: float, waited: float) -> bool:
        """Whether to refuse a call that has been in its mailbox for ``waited`` seconds."""
        now = self._now()
        lag = self.lags.arrived(caller, now)
        if lag + waited + self._waits.mean_s <= timeout * BURST_SHARE:
            return False
        shared = lag + self._waits.delay_s(now)  # The calls of all keys wait for so long.
        if shared + waited > timeout * WARNING_SHARE and (
            shared > timeout * WARNING_SHARE or self._health.are_most_behind()
        ):
            self._warn(caller, timeout, now)
        is_too_late = shared + waited > timeout
        return is_too_late or self.lags.refuses(caller, lag, timeout, now) or self._waits.refuses(timeout, now)

    def _warn(self, caller: Atom, timeout: float, now: float) -> None:
        if now >= self._warned_until:
            self._warned.clear()
            self._warned_until = now + WARNING_S / 2
        if caller not in self._warned:
            self._warned.add(caller)
            self._send(caller, (BUSY, self._health.count_busy(), to_ms(timeout)))
