"""Counts the requests that the instance of a service handles."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from typing import Final, Literal, get_args

from barrel_p2p.metrics.instruments import SERVICE_DURATION
from barrel_p2p.metrics.telemetry import Telemetry

#: Pools, other services and supervisors each have series for this many names. A service takes some 25 series.
MAX_NAMES: Final = 100

Outcome = Literal["ok", "refused", "crashed", "interrupted", "dropped"]


class Meter:
    """The counts of one service on this node. They outlive its process.

    Attributes:
        running: When each running handler began, by its process or task.
        abandoned: The handlers of a pooled server that have returned after their callers had left.
    """

    __slots__ = (
        "_extra",
        "_extra_at",
        "_extra_s",
        "_telemetry",
        "abandoned",
        "clock",
        "durations",
        "label",
        "outcomes",
        "running",
    )

    def __init__(self, telemetry: Telemetry, label: str, clock: Callable[[], float]) -> None:
        self._telemetry = telemetry
        self.label: Final = label
        self.clock: Final = clock
        self.durations: Final = telemetry.buckets(SERVICE_DURATION, label)
        self.outcomes: Final[dict[Outcome, int]] = dict.fromkeys(get_args(Outcome), 0)
        self.running: Final[dict[object, float]] = {}
        self.abandoned = 0
        self._extra = 0  # running batches, less the handlers that only wait for them
        self._extra_s = 0.0  # its integral up to ``_extra_at``
        self._extra_at = 0.0

    def busy_seconds(self) -> float:
        """The time in all handlers, including those that still run. A batch counts once, in place of its calls."""
        now = self.clock()
        running_s = sum(now - began for began in self.running.values())
        return self.durations.total + running_s + self._extra_until(now)

    def add_busy(self, handlers: int) -> None:
        """From now on, count that many more handlers as busy. The number may be negative."""
        now = self.clock()
        self._extra_s = self._extra_until(now)
        self._extra_at = now
        self._extra += handlers

    def _extra_until(self, now: float) -> float:
        return self._extra_s + self._extra * (now - self._extra_at)

    def record(self, outcome: Outcome, began: float) -> None:
        """A request has ended. ``began`` is a time of ``clock``."""
        seconds = self.clock() - began
        self.outcomes[outcome] += 1
        if self._telemetry.listeners:
            self._telemetry.record(SERVICE_DURATION, seconds, self.label)
            return
        durations = self.durations  # ``Buckets.add``, without the cost of its call
        durations.counts[bisect_left(durations.bounds, seconds)] += 1
        durations.total += seconds
