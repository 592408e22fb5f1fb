"""Logs why a node stays unready and what to do, because such a node stalls a rolling update."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.clock import Timers

log = logging.getLogger("barrel_p2p.start")

INTERVAL: Final = Backoff(30.0, 600.0)  # An ordinary start ends before the first warning, even if it waits for a lease.


class ReadinessLog(NodeService):
    """Logs why a node stays unready.

    ``reasons`` returns what keeps the node from being ready. A ready node has no timer.
    """

    def __init__(self, context: ServiceContext, reasons: Callable[[], list[str]]) -> None:
        self._context = context
        self._reasons = reasons
        self._timers = Timers(context)

    def start(self) -> None:
        self.check()

    def check(self) -> None:
        """The node may have stopped being ready."""
        self._timers.ensure("log", INTERVAL.first, self._log, INTERVAL.first)

    def _log(self, interval_s: float) -> None:
        if reasons := self._reasons():
            log.warning("%s is not ready: %s", self._context.name, "; ".join(reasons))
            interval_s = INTERVAL.after(interval_s)
            self._timers.start("log", interval_s, self._log, interval_s)

    async def drain(self) -> None:
        self.stop()

    def stop(self) -> None:
        self._timers.close()
