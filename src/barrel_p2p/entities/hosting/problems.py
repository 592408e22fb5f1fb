"""What has recently gone wrong with the entities of one kind: for the log, the dashboard and ``barrel top``.

The first occurrence of a problem is logged. Repetitions are counted, and one line in each period gives their number.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Hashable
from typing import Any, Final, Literal

from msgspec import Struct

from barrel_p2p.entities.keys import Key, log_fields, text_of
from barrel_p2p.support.bounded import put_by_weight
from barrel_p2p.support.clock import Clock, Timers
from barrel_p2p.support.repeat_log import PERIOD_S, Logged, log_counts

log = logging.getLogger("barrel_p2p.entities")

What = Literal["crashing", "stuck", "blocking", "overloaded", "reminder fails", "reminder late"]
Event = What | Literal["interrupted", "host stops"]  # The others are only logged.

# None of these bounds was measured.
MAX_LINES: Final = 10  # The most keys that get their own log line, per problem, method and period.
MAX_LISTED: Final = 100  # The most keys listed per problem. Those with the fewest occurrences are dropped first.
LISTED_S: Final = 360.0  # How long a problem stays listed. This outlasts the backoff of a reminder.


class Problem(Struct):
    """``since`` and ``last`` are the times of its first and its latest occurrence."""

    what: What
    key: Key
    method: str
    detail: str
    since: float
    last: float
    count: int = 1
    is_over: bool = False  # It won't occur again, but stays listed.


class Line(Struct):
    """A log line. ``text`` follows the kind and the key. A line with the same ``cause`` is a repetition."""

    level: int
    text: str
    arguments: tuple[Any, ...]
    cause: Hashable = None
    exc_info: Any = None


class Problems:
    """The problems of one kind on this host."""

    def __init__(self, clock: Clock, kind: str) -> None:
        self._clock = clock
        self._kind = kind
        self._listed: dict[What, dict[Hashable, Problem]] = {}
        self._logged: dict[tuple[Event, str], dict[Hashable, Logged]] = {}
        self._unlogged: Counter[tuple[Event, str, int]] = Counter()  # by event, method and level
        self._timers = Timers(clock)

    def record(self, what: What, key: Key, method: str, detail: str, *, name: str | None = None) -> None:
        """List a problem. ``name`` tells the reminders of a key apart."""
        now = self._clock.now()
        listed = self._listed.setdefault(what, {})
        id = (key.id, method, name)
        problem = listed.get(id)
        if problem is None or now - problem.last > LISTED_S:
            problem = Problem(what, key, method, detail, now, now, 0)
        problem.detail = detail
        problem.last = now
        problem.count += 1
        problem.is_over = False
        put_by_weight(listed, id, problem, MAX_LISTED, lambda each: each.count)
        self._timers.ensure("period", PERIOD_S, self._end_period)

    def end(self, what: What, key: Key, method: str, *, name: str | None = None) -> None:
        """A reminder may have given up, so its row stays. But one failure is what retries are for."""
        if problem := self._listed.get(what, {}).get((key.id, method, name)):
            problem.is_over = True
            if problem.count == 1:
                del self._listed[what][key.id, method, name]

    def solved(self, what: What, key: Key, method: str, *, name: str | None = None) -> None:
        """Unlist a problem, unless it has ended by itself before."""
        if self.has(what, key, method, name=name):
            del self._listed[what][key.id, method, name]

    def has(self, what: What, key: Key, method: str, *, name: str | None = None) -> bool:
        problem = self._listed.get(what, {}).get((key.id, method, name))
        return problem is not None and not problem.is_over

    def listed(self) -> list[Problem]:
        oldest = self._clock.now() - LISTED_S
        return [each for listed in self._listed.values() for each in listed.values() if each.last >= oldest]

    def log(self, what: Event, key: Key, method: str, line: Line) -> None:
        """Log a line, unless it is a repetition or too many keys have the same problem."""
        logged = self._logged.setdefault((what, method), {})
        if (earlier := logged.get((key.id, line.cause))) is not None:
            earlier.repetitions += 1
        elif len(logged) >= MAX_LINES:
            self._unlogged[what, method, min(line.level, logging.WARNING)] += 1
        else:
            logged[key.id, line.cause] = self.write(key, method, line)
        self._timers.ensure("period", PERIOD_S, self._end_period)

    def stop(self) -> None:
        self._timers.close()
        self._end_period()

    def write(self, key: Key, method: str, line: Line) -> Logged:
        arguments = (self._kind, text_of(key.term), *line.arguments)
        extra = log_fields(self._kind, key, method)
        template = f"%s %s {line.text}"
        log.log(line.level, template, *arguments, exc_info=line.exc_info, extra=extra)
        return Logged(line.level, template % arguments, extra)

    def _end_period(self) -> None:
        for (what, method), logged in list(self._logged.items()):
            log_counts(log, logged)
            if not logged:
                del self._logged[what, method]
        for (what, method, level), count in self._unlogged.items():
            text = "%s: %d more reports of '%s' in %s within %g s were not logged one by one"
            extra = {"kind": self._kind, "method": method}
            log.log(level, text, self._kind, count, what, method, PERIOD_S, extra=extra)
        self._unlogged.clear()
        oldest = self._clock.now() - LISTED_S
        for listed in self._listed.values():
            for id in [id for id, problem in listed.items() if problem.last < oldest]:
                del listed[id]
        if self._logged or any(self._listed.values()):
            self._timers.ensure("period", PERIOD_S, self._end_period)
