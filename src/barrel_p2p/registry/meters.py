"""The metrics of services. The first names get series of their own, and all further names count as ``other``.

A name keeps its series after its service has ended. If later names took their place, the number of series would have
no bound in the user's database, or in the SDK of OpenTelemetry.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterator
from typing import Any, Final, Literal, get_args

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import CallError, CallTimeout, NodeDown, NoProc
from barrel_p2p.metrics.instruments import (
    POOL_ABANDONED,
    POOL_INSTANCES,
    POOL_RETRIES,
    SERVICE_CALLS,
    SERVICE_FAILURES,
    SERVICE_INSTANCES,
)
from barrel_p2p.metrics.meter import MAX_NAMES, Meter
from barrel_p2p.metrics.telemetry import OTHER, Values
from barrel_p2p.process.call import NamedCall
from barrel_p2p.process.reasons import is_signal
from barrel_p2p.registry.state import Service, is_internal
from barrel_p2p.servers.streamed import STREAM
from barrel_p2p.support.clock import precise_clock
from barrel_p2p.support.shown import name_text
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Pid

MAX_LABEL: Final = 80  # characters

Reason = Literal["no_instance", "timeout", "nodedown", "cancelled"]
#: Pools have a budget of their own, so that a service for each user can't crowd them out.
Budget = Literal["pool", "registry"]


class Meters:
    """The services that this node offers or calls.

    Attributes:
        names: The names that have series of their own, by their labels.
        offered: The meters of the services that this node has offered, by their labels.
    """

    def __init__(self, context: ServiceContext, lookup: Callable[[Any], list[Service]]) -> None:
        self._runtime = context.runtime
        self._telemetry = context.telemetry
        self._lookup = lookup
        self._used: Counter[Budget] = Counter()
        self._labels: dict[Hashable, str] = {}  # by the keys of the names, which are cheaper to make than labels
        self.names: Final[dict[str, Any]] = {}
        self.offered: Final[dict[str, Meter]] = {}
        self._pools: dict[str, None] = {}  # The labels of the names that this node uses as pools.
        self._telemetry.observe(POOL_INSTANCES, self._pool_instances)
        self._telemetry.observe(POOL_ABANDONED, self._abandoned)
        self._telemetry.observe(SERVICE_INSTANCES, self._instances)
        self._telemetry.observe(SERVICE_CALLS, self._calls)

    def track(self, name: Any, budget: Budget) -> str:
        """Begin the series of a name if there is room, and return its label."""
        key = term_key(name)
        label = self._labels.get(key)
        if label is None:
            if self._used[budget] >= MAX_NAMES:
                return OTHER
            self._used[budget] += 1
            label = self._labels[key] = str(name_text(name, MAX_LABEL))
            self.names.setdefault(label, name)
            for reason in get_args(Reason):  # Prometheus sees no increase in a series that begins with 1.
                self._telemetry.count(SERVICE_FAILURES, label, reason, by=0)
        if budget == "pool" and label not in self._pools:
            self._pools[label] = None
            self._telemetry.count(POOL_RETRIES, label, by=0)
        return label

    def attach(self, name: Any, pid: Pid) -> None:
        """Count the requests of a process. A process with several names counts under the first one."""
        if is_internal(name):
            return
        label = self.track(name, "registry")
        process = self._runtime.find(pid)
        if process is None or process.meter is not None:
            return
        if label not in self.offered:
            self.offered[label] = Meter(self._telemetry, label, precise_clock(self._runtime.loop))
        process.meter = self.offered[label]

    def call_failed(self, name: Any, budget: Budget, error: CallError) -> None:
        """Count a call of this node, unless an instance has seen it fail."""
        reason: Reason
        if isinstance(error, NoProc):
            reason = "no_instance"
        elif isinstance(error, CallTimeout):
            reason = "timeout"
        elif isinstance(error, NodeDown):
            reason = "nodedown"
        else:
            return
        label = self.track(name, budget)
        self._telemetry.count(SERVICE_FAILURES, label, reason)
        self._runtime.incidents.add("rejected" if reason == "no_instance" else "calls fail", label, str(error))

    def call_retried(self, name: Any) -> None:
        self._telemetry.count(POOL_RETRIES, self.track(name, "pool"))

    def call_cancelled(self, call: NamedCall, budget: Budget) -> None:
        """The call of a stream is also cancelled when its reader has read enough, so only the reader can count it."""
        if not is_signal(call.request, STREAM, 3):
            self._count_cancelled(call.to.name, budget)

    def stream_unanswered(self, name: Any, budget: Budget, timeout: CallTimeout | None) -> None:
        if timeout is None:
            self._count_cancelled(name, budget)
        else:
            self.call_failed(name, budget, timeout)

    def _count_cancelled(self, name: Any, budget: Budget) -> None:
        """This isn't an incident, because the program may have a reason of its own."""
        self._telemetry.count(SERVICE_FAILURES, self.track(name, budget), "cancelled")

    def _pool_instances(self) -> Iterator[tuple[Values, float]]:
        for label in list(self._pools):
            yield (label,), len(self._lookup(self.names[label]))

    def _abandoned(self) -> Iterator[tuple[Values, float]]:
        for label, meter in self.offered.copy().items():
            if label in self._pools or meter.abandoned:
                yield (label,), meter.abandoned

    def _instances(self) -> Iterator[tuple[Values, float]]:
        for label, name in self.names.copy().items():
            yield (label,), len(self._lookup(name))

    def _calls(self) -> Iterator[tuple[Values, float]]:
        for label, meter in self.offered.copy().items():
            for outcome, count in meter.outcomes.copy().items():
                yield (label, outcome), count
