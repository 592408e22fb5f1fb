"""The times at which a schedule runs, in Unix milliseconds."""

from __future__ import annotations

import re
import sys
from abc import ABC, abstractmethod
from bisect import bisect_right
from datetime import UTC, datetime, timedelta, tzinfo
from importlib.util import find_spec
from typing import Any, Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from barrel_p2p.errors import ConfigError

MAKE_UP_MS: Final = 3_600_000  # far longer than a failover or a deployment; bounds the burst after an outage
MIN_SECONDS: Final = 0.1  # each run is written to the disk of every node
MAX_SECONDS: Final = 366 * 86_400

NICKNAMES: Final = {  # as in crontab(5)
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
FIELD_SIZES: Final = {"minute": 60, "hour": 24, "day": 31, "month": 12, "weekday": 7}


class Timetable(ABC):
    """The times at which one schedule runs.

    ``str`` describes it to an operator.
    """

    zone: tzinfo = UTC

    @abstractmethod
    def after(self, ms: int) -> int:
        """The first run that is later than ``ms``."""

    def next_run(self, done_ms: int, wall_ms: int) -> int:
        """The run after ``done_ms``. A run is skipped if it is over ``MAKE_UP_MS`` late and a later one is due."""
        run = self.after(done_ms)
        if run >= wall_ms - MAKE_UP_MS:
            return run
        back = MAKE_UP_MS
        while (run := self.after(max(wall_ms - back - 1, done_ms))) > wall_ms:
            back *= 2
        while run < wall_ms - MAKE_UP_MS and (later := self.after(run)) <= wall_ms:
            run = later
        return run

    def last_run(self, after_ms: int, until_ms: int) -> int | None:
        """The last run that is later than ``after_ms``, and not later than ``until_ms``."""
        count = bisect_right(range(after_ms, until_ms), until_ms, key=self.after)
        return after_ms + count if count else None

    def local(self, ms: int) -> datetime:
        return datetime.fromtimestamp(ms / 1000, self.zone)


class Interval(Timetable):
    """The multiples of an interval since 1970. So all nodes agree on the runs, whenever they have started."""

    def __init__(self, seconds: Any) -> None:
        if seconds.__class__ not in (int, float) or not MIN_SECONDS <= seconds <= MAX_SECONDS:
            wanted = f"a number from {MIN_SECONDS} to {MAX_SECONDS}"
            raise ConfigError(f"seconds must be {wanted}, not {seconds!r:.100}{advice_for(seconds)}")
        self._ms: int = round(seconds * 1000)

    def after(self, ms: int) -> int:
        return (ms // self._ms + 1) * self._ms

    def __str__(self) -> str:
        return f"every {self._ms / 1000:.11g} s"


class Cron(Timetable):
    """A cron expression. The library cronsim follows Debian's cron, also when daylight saving time changes."""

    def __init__(self, expression: Any, zone: tzinfo, wall_ms: int) -> None:
        try:
            from cronsim import CronSim, CronSimError
        except ImportError:
            raise ConfigError("cron expressions need two packages: pip install cronsim tzdata") from None
        fields = _fields(expression)
        self._times = CronSim
        self._expression = expression
        self._fields = " ".join(fields)
        self.zone = zone
        self._rules = _standard_zone(zone)
        try:
            self.after(wall_ms)
        except CronSimError as error:
            raise ConfigError(f"cron={expression!r:.100} is not a cron expression: {error}") from None
        for field, (name, size) in zip(fields, FIELD_SIZES.items(), strict=True):
            if any(int(step) > size for step in re.findall(r"/(\d+)", field)):
                raise ConfigError(
                    f"cron={expression!r:.100} has a step above {size}, so it would match only the first {name}. "
                    "For an interval, use seconds="
                )

    def after(self, ms: int) -> int:
        # Within an hour that is repeated, the library may begin with a time of its first pass.
        for time in self._times(self._fields, datetime.fromtimestamp(ms / 1000, self._rules)):
            if (run := round(time.timestamp() * 1000)) > ms:
                return run
        raise ConfigError(f"cron={self._expression!r:.100} matches no date: check its day, month and weekday")

    def __str__(self) -> str:
        return f"{self._expression} ({self.zone})"


def timetable(cron: Any, seconds: Any, timezone: Any, wall_ms: int) -> Timetable:
    """Check the arguments of ``Reminders.every``."""
    if (cron is None) == (seconds is None):
        raise ConfigError("a schedule needs either cron= or seconds=, and not both")
    if cron is not None:
        return Cron(cron, _zone(timezone), wall_ms)
    if timezone is not None:
        raise ConfigError("timezone= has no effect on seconds=. For a local time of the day, use cron=")
    return Interval(seconds)


def advice_for(seconds: Any) -> str:
    """The end of an error about a wrong number of seconds."""
    return ": pass its total_seconds()" if isinstance(seconds, timedelta) else ""


def _fields(expression: Any) -> list[str]:
    """The five fields of a cron expression, as cronsim takes them."""
    text = expression.strip().lower() if isinstance(expression, str) else ""
    if text.startswith("@") and text not in NICKNAMES:
        raise ConfigError(f"cron={expression!r:.100} is unknown: use five fields, or one of {', '.join(NICKNAMES)}")
    fields = NICKNAMES.get(text, text).split()
    if len(fields) != 5:
        raise ConfigError(
            f"cron must be a text of five fields (minute, hour, day, month, weekday), such as '0 3 * * *', not "
            f"{expression!r:.100}. For less than a minute, use seconds="
        )
    # Sunday is both 0 and 7, and a range must ascend.
    fields[4] = re.sub(r"\b(mon|tue|wed|thu|fri|sat|[1-7])-(sun|0)\b", r"\1-7", fields[4])
    return fields


def _standard_zone(zone: tzinfo) -> tzinfo:
    """A zone of pytz keeps its UTC offset when cronsim sets another date. So its rules are read into a ``ZoneInfo``."""
    pytz = sys.modules.get("pytz")
    if pytz is None or not isinstance(zone, pytz.tzinfo.DstTzInfo):
        return zone
    with pytz.open_resource(zone.zone) as file:
        return ZoneInfo.from_file(file)


def _zone(timezone: Any) -> tzinfo:
    if timezone is None or isinstance(timezone, tzinfo):
        return timezone or UTC
    try:
        return ZoneInfo(timezone)
    except (KeyError, ValueError, TypeError, OSError) as error:
        if isinstance(timezone, str) and timezone.upper() == "UTC":
            return UTC
        text = f"timezone must be a name such as 'Europe/Berlin', not {timezone!r:.100}"
        if isinstance(error, ZoneInfoNotFoundError) and find_spec("tzdata") is None:
            text += ". If it is one, this machine lacks the database of time zones: pip install cronsim tzdata"
        raise ConfigError(text) from None
