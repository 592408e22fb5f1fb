"""Log lines of the command on standard error, as text or as JSON."""

from __future__ import annotations

import json
import logging
import sys
import time
from typing import Any

from barrel_p2p.support.shown import harmless

_TEXT = "%(asctime)s %(levelname)-7s %(name)s: %(message)s"
_PLAIN = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}


def set_up(level: str, *, as_json: bool = False) -> None:
    """Show log lines of ``level`` and above, from the library and from the app alike."""
    handler = logging.StreamHandler(sys.stderr)
    time_format = "%H:%M:%S" if sys.stderr.isatty() else "%Y-%m-%d %H:%M:%S"  # A file is read days later.
    handler.setFormatter(JsonFormatter() if as_json else TextFormatter(_TEXT, datefmt=time_format))
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)


def off() -> None:
    """Show no log lines. Without this, ``logging`` prints warnings on its own."""
    logging.basicConfig(handlers=[logging.NullHandler()], force=True)


class TextFormatter(logging.Formatter):
    """Lines that can't control the terminal. An error of the app may quote what another node sent."""

    def format(self, record: logging.LogRecord) -> str:
        return harmless(super().format(record))


class JsonFormatter(logging.Formatter):
    """One JSON object per record: time (UTC), level, logger, message, and every field given as ``extra``."""

    def format(self, record: logging.LogRecord) -> str:
        stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
        entry: dict[str, Any] = {
            "time": f"{stamp}.{int(record.msecs):03d}Z",
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }
        entry |= {key: value for key, value in vars(record).items() if key not in _PLAIN}
        if record.exc_info:
            entry["exception"] = self.formatException(record.exc_info)
        return harmless(json.dumps(entry, default=str, ensure_ascii=False))
