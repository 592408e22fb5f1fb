"""The times at which a schedule runs, in Unix milliseconds."""

from __future__ import annotations

from abc import ABC, abstractmethod
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any, Final
from zoneinfo import ZoneInfo

from barrel_p2p.errors import ConfigError

MAKE_UP_MS: Final = 3_600_000  # far longer than a failover or a deployment; bounds the burst after an outage
MIN_SECONDS: Final = 0.1  # each run is written to the disk of every node
MAX_SECONDS: Final = 366 * 86_400


class Timetable(ABC):
    """``str`` describes it to an operator."""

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
        if not isinstance(expression, str) or len(expression.split()) != 5:
            raise ConfigError(
                f"cron must be a text of five fields (minute, hour, day, month, weekday), such as '0 3 * * *', not "
                f"{expression!r:.100}. For less than a minute, use seconds="
            )
        self._times = CronSim
        self._expression = expression
        self.zone = zone
        try:
            self.after(wall_ms)
        except CronSimError as error:
            raise ConfigError(f"cron={expression!r:.100} is no cron expression: {error}") from None

    def after(self, ms: int) -> int:
        # Within an hour that is repeated, the library may begin with a time of its first pass.
        for time in self._times(self._expression, self.local(ms)):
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


def _zone(timezone: Any) -> tzinfo:
    if timezone is None or isinstance(timezone, tzinfo):
        return timezone or UTC
    try:
        return ZoneInfo(timezone)
    except (KeyError, ValueError, TypeError, OSError):
        raise ConfigError(f"timezone must be a name such as 'Europe/Berlin', not {timezone!r:.100}") from None
