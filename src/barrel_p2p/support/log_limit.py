"""Limits the log lines that other nodes cause, because a hostile member could fill the disk with them.

Lines about a peer (``extra={"peer": name}``) share a budget of bytes a minute. Other lines have a budget for each place
in the code, because nobody knows who caused them. An example is a message that a server didn't expect. Lines past
a budget are left out and counted. One line a minute says how many there were.

Control characters are escaped, because a line may quote what another node sent, and a log is often read in a terminal.
Text after a line end is indented, so that it can't pass for a line of its own.

Python's loggers belong to the OS process, so all nodes in it share ``LIMIT``.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections import Counter
from traceback import format_exception
from typing import Final

from barrel_p2p.support.shown import harmless

log = logging.getLogger("barrel_p2p.log")

PERIOD_S: Final = 60
PEER_BYTES: Final = 1 << 16  # of lines about one peer in a period: some 400 lines
PLACE_BYTES: Final = 1 << 18  # of lines of one place without a peer
MAX_CAUSES: Final = 1024  # peers and places that are counted apart in a period
OTHERS: Final = "others"
LINE: Final = 50  # bytes of time, level and logger
INDENTED: Final = "\n    "
TRACEBACK: Final = 2000  # bytes of a typical one


class LogLimit(logging.Filter):
    """A filter for the loggers of this library."""

    def __init__(self) -> None:
        super().__init__()
        self.reset()

    def reset(self) -> None:
        """Forget all lines so far."""
        self._until = 0.0
        self._spent: Counter[str] = Counter()  # until the period ends
        self._left_out: Counter[str] = Counter()  # until the period ends

    def filter(self, record: logging.LogRecord) -> bool:
        peer = None if getattr(record, "unproven", False) else getattr(record, "peer", None)
        cause = peer or f"{record.name}, line {record.lineno}"
        if not self.has_room(cause, PEER_BYTES if peer else PLACE_BYTES):
            return False
        try:
            size = LINE + _clean(record)
        except Exception:  # a faulty __repr__, which the handler reports
            size = LINE
        self._spent[self._counted(cause)] += size + (TRACEBACK if record.exc_info else 0)
        return True

    def has_room(self, cause: str, limit: int = PEER_BYTES) -> bool:
        """Whether another line may be logged. If not, it counts as left out."""
        self._end_period()
        cause = self._counted(cause)
        if self._spent[cause] < limit:
            return True
        if not self._left_out:
            with contextlib.suppress(RuntimeError):  # in a thread: the next line ends the period
                asyncio.get_running_loop().call_later(self._until - time.monotonic() + 0.01, self._end_period)
        self._left_out[cause] += 1
        return False

    def _counted(self, cause: str) -> str:
        return cause if cause in self._spent or len(self._spent) < MAX_CAUSES else OTHERS

    def _end_period(self) -> None:
        """Begin a new period if the present one is over, and tell what it had no room for."""
        now = time.monotonic()
        if now < self._until:
            return
        left_out = self._left_out
        self.reset()
        self._until = now + PERIOD_S
        for cause, count in left_out.items():
            log.warning("%d log lines were left out: %s had filled its share of the log for a minute", count, cause)


def _clean(record: logging.LogRecord) -> int:
    """Escape the control characters of a line and its traceback. Return the length of the message."""
    message = record.getMessage()
    if (text := harmless(message).replace("\n", INDENTED)) != message:
        record.msg, record.args = text, None
    if record.exc_info and not record.exc_text:
        parts = [part.removesuffix("\n") for part in format_exception(*record.exc_info)]
        text = harmless("\n".join(part if part[:1].isspace() else part.replace("\n", INDENTED) for part in parts))
        if text != "\n".join(parts):
            record.exc_text = text  # formatters take this instead of their own
    return len(message)


LIMIT: Final = LogLimit()


def install() -> None:
    """Put the limit on all loggers of this library. A logger doesn't apply the filters of its parent."""
    for name in list(logging.root.manager.loggerDict):
        if name.startswith("barrel_p2p.") and name != log.name:
            logging.getLogger(name).addFilter(LIMIT)
