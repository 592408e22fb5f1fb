"""Collects the log lines of simulated nodes, in place of the handlers of the program."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from barrel_p2p.support.blocks import contextmanager
from barrel_p2p.testing.clock import Clock
from barrel_p2p.testing.world.loop import VirtualLoop

MAX_LINES: Final = 10_000
BUGS: Final = ("internal error", "a bug")  # the beginnings of lines about faults of the library


class Line(NamedTuple):
    seconds: float
    node: str
    level: int
    text: str


class Log(logging.Filter):
    """Keeps the last lines, and reports those about a bug."""

    def __init__(self, clock: Clock, failed: Callable[[str, BaseException | None], None]) -> None:
        super().__init__()
        self.lines: deque[Line] = deque(maxlen=MAX_LINES)
        self._clock = clock
        self._failed = failed

    @contextmanager
    def collecting(self) -> Iterator[None]:
        """Come before the limit on log lines, which counts real time and could hide a bug."""
        names = [name for name in logging.root.manager.loggerDict if name.startswith("barrel_p2p.")]
        for name in names:
            logging.getLogger(name).filters.insert(0, self)
        try:
            yield
        finally:
            for name in names:
                logging.getLogger(name).removeFilter(self)

    def filter(self, record: logging.LogRecord) -> bool:
        loop = asyncio._get_running_loop()
        if not isinstance(loop, VirtualLoop):
            return True
        if not loop.dead:
            text = record.getMessage()
            self.lines.append(Line(self._clock.seconds, loop.name, record.levelno, text))
            if text.startswith(BUGS):
                self._failed(f"{loop.name}: {text}", record.exc_info[1] if record.exc_info else None)
        return False
