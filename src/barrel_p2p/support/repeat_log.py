"""Two ways to keep a line that repeats from filling the log."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Hashable, Mapping
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.support.bounded import put_newest
from barrel_p2p.support.clock import LoopClock, Timers

MAX_REMEMBERED: Final = 1000  # warnings. The oldest is forgotten first, and may then be logged again.
PERIOD_S: Final = 60.0  # A cause is forgotten when a period ends without a repetition.
MAX_CAUSES: Final = 100  # Further causes are logged line by line, within the budget of ``log_limit``.


class OnceLog:
    """Logs a warning only the first time, for a mistake that a program would repeat in each call."""

    def __init__(self, logger: logging.Logger) -> None:
        self._logger = logger
        self._logged: dict[tuple[str, Hashable], None] = {}

    def warning(
        self, text: str, *args: object, cause: Hashable = None, extra: Mapping[str, object] | None = None
    ) -> None:
        """Log as ``Logger.warning`` does, unless this text has been logged for this cause."""
        if (text, cause) not in self._logged:
            put_newest(self._logged, (text, cause), None, MAX_REMEMBERED)
            self._logger.warning(text, *args, extra=extra, stacklevel=2)


class Logged(Struct):
    level: int
    text: str
    extra: Mapping[str, object] | None
    repetitions: int = 0


class RepeatLog:
    """Logs the first line of each cause, and counts its repetitions. One line in each period gives their number."""

    def __init__(self, logger: logging.Logger, level: int, loop: asyncio.AbstractEventLoop) -> None:
        self._logger = logger
        self._level = level
        self._lines: dict[Hashable, Logged] = {}
        self._timers = Timers(LoopClock(loop))

    def log(
        self, cause: Hashable, text: str, *, exc_info: Any = None, extra: Mapping[str, object] | None = None
    ) -> None:
        line = self._lines.get(cause)
        if line is not None:
            line.text = text
            line.repetitions += 1
            return
        self._logger.log(self._level, "%s", text, exc_info=exc_info, extra=extra, stacklevel=2)
        if len(self._lines) < MAX_CAUSES:
            self._lines[cause] = Logged(self._level, text, extra)
        self._timers.ensure("period", PERIOD_S, self._end_period)

    def close(self) -> None:
        """Log the counts now, and forget all causes."""
        log_counts(self._logger, self._lines)
        self._lines.clear()
        self._timers.cancel("period")

    def _end_period(self) -> None:
        log_counts(self._logger, self._lines)
        if self._lines:
            self._timers.ensure("period", PERIOD_S, self._end_period)


def log_counts(logger: logging.Logger, lines: dict[Hashable, Logged]) -> None:
    """End a period: log the number of each line's repetitions, and forget the lines without any."""
    for cause, line in list(lines.items()):
        if line.repetitions:
            times = "once more" if line.repetitions == 1 else f"{line.repetitions} more times"
            logger.log(line.level, "%s within %g s: %s", times, PERIOD_S, line.text, extra=line.extra, stacklevel=2)
            line.repetitions = 0
        else:
            del lines[cause]
