"""The schedules and reminder functions that fail on this node, for the dashboard and ``barrel top``."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.cluster.reminders.runs import Run
from barrel_p2p.process.incidents import KEEP_S
from barrel_p2p.process.stacks import error_text
from barrel_p2p.support.bounded import put_by_weight
from barrel_p2p.support.clock import Clock
from barrel_p2p.support.reason_text import reason_text

MAX_FAILURES: Final = 100  # Those with the fewest failures go first.
OVERDUE_S: Final = 60.0  # A retry that is so late has moved to another node, or was cancelled.
MAX_TEXT: Final = 200


class Failure(Struct):
    """``since``, ``last`` and ``until`` are times of the node's clock."""

    kind: str
    title: str
    detail: str
    since: float
    last: float
    until: float
    count: int
    is_over: bool = False  # A later run has returned.


class Failures:
    """The reminders and schedules that have failed lately. Repeated failures stay listed: a retry may give up."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._failures: dict[Hashable, Failure] = {}

    def ended(self, run: Run, title: str, why: Any) -> None:
        """``why`` is the exception or the exit reason of a run that has failed, or else None."""
        if why is None:
            if failure := self._failures.get(run.job.index):
                failure.is_over = True
                failure.until = failure.last + KEEP_S
                if failure.count == 1:
                    del self._failures[run.job.index]
        elif isinstance(why, BaseException):
            self.add(run, title, error_text(why))
        else:
            self.add(run, title, reason_text(why, MAX_TEXT))

    def add(self, run: Run, title: str, detail: str) -> None:
        earlier = self._failures.get(run.job.index)
        now = self._clock.now()
        until = now + max(run.backoff_s + OVERDUE_S, KEEP_S)
        failure = Failure(run.job.kind, title, detail, since=now, last=now, until=until, count=1)
        if earlier is not None and not (earlier.is_over and earlier.until < now):
            failure.since = earlier.since
            failure.count += earlier.count
        put_by_weight(
            self._failures, run.job.index, failure, MAX_FAILURES, lambda each: each.count * (each.until >= now)
        )

    def listed(self) -> list[Failure]:
        return [failure for failure in self._failures.values() if failure.until >= self._clock.now()]
