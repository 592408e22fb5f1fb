"""Counts the calls of entities that fail at this node. During an outage, only the callers know of them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import CallError, CallTimeout, NodeDown, NoProc, Overloaded, Refused, StateUnavailable
from barrel_p2p.metrics.instruments import CALL_FAILURES, CALLS
from barrel_p2p.metrics.meter import MAX_NAMES
from barrel_p2p.metrics.telemetry import OTHER
from barrel_p2p.process.current import current
from barrel_p2p.process.process import RUNNING
from barrel_p2p.support.tables import add_count

#: A class comes before its base class.
_REASONS: Final = {
    Overloaded: "overloaded",
    StateUnavailable: "unavailable",
    CallTimeout: "timeout",
    NodeDown: "nodedown",
    NoProc: "noproc",
    CallError: "crashed",
}
_CANCELLED: Final = "cancelled"


def reason_of(error: CallError) -> str:
    """The label of a failed call."""
    return next(reason for kind_of_error, reason in _REASONS.items() if isinstance(error, kind_of_error))


class CallFailures:
    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._telemetry = context.telemetry
        self._kinds: set[str] = set()
        self._rejections: dict[tuple[str, bool], int] = {}  # unreported, by kind and by whether the entity runs

    async def counted(self, kind: str, call: Awaitable[Any]) -> Any:
        """Await a call, and count its failure. A refusal is an answer."""
        label = self._label(kind)
        try:
            return await call
        except Refused:
            raise
        except CallError as error:
            self._telemetry.count(CALL_FAILURES, label, reason_of(error))
            raise
        except asyncio.CancelledError:
            caller = current.get()
            if caller is None or caller.status == RUNNING:  # The end of the caller says nothing about the entity.
                self._telemetry.count(CALL_FAILURES, label, _CANCELLED)
            raise

    def count_failed_start(self, kind: str, waiting: int) -> None:
        """The host has counted one call. It doesn't know how many more have waited here."""
        if waiting > 1:
            self._telemetry.count(CALLS, kind, "init", "crashed", by=waiting - 1)

    def count_shed(self, kind: str, *, is_running: bool, count: int = 1) -> None:
        """Count calls that this node hasn't sent, because of an overload."""
        self._telemetry.count(CALLS, kind, "handle_call" if is_running else "init", "shed", by=count)
        detail = "this node rejects calls, because the entities are overloaded"
        self._context.runtime.incidents.add("rejected", kind, detail, count=count)

    def count_rejection(self, kind: str, *, is_running: bool) -> None:
        """Count a call that was shed before there was anything to await. A rush has thousands in one turn."""
        if not self._rejections:
            self._context.defer(self._report_rejections)
        add_count(self._rejections, (kind, is_running), 1)

    def _report_rejections(self) -> None:
        for (kind, is_running), count in self._rejections.items():
            self._telemetry.count(CALL_FAILURES, self._label(kind), _REASONS[Overloaded], by=count)
            self.count_shed(kind, is_running=is_running, count=count)
        self._rejections.clear()

    def _label(self, kind: str) -> str:
        return kind if kind in self._kinds else self._begin_series(kind)

    def _begin_series(self, kind: str) -> str:
        """Return the label of a new kind. Prometheus sees no increase in a series that begins with 1."""
        label = kind if len(self._kinds) < MAX_NAMES else OTHER  # An Erlang node can make us call any kind.
        if label not in self._kinds:
            self._kinds.add(label)
            for reason in (*_REASONS.values(), _CANCELLED):
                self._telemetry.count(CALL_FAILURES, label, reason, by=0)
            for method in ("handle_call", "init"):  # of ``count_shed``
                self._telemetry.count(CALLS, label, method, "shed", by=0)
        return label
