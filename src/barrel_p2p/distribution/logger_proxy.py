"""``logger_proxy``: logs the events of Erlang processes whose group leader is on this node.

OTP's ``logger`` sends such events to the node of the group leader, and its default handler leaves them out of the local
log (filter ``remote_gl``). Without this process nobody would see an error in code that Python runs on an Erlang node.
Here the events become records of ``logging``. A report is written as a term, because the fun that would format it
(``report_cb``) can't run here.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any, Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.support.log_limit import LIMIT
from barrel_p2p.support.shown import printable
from barrel_p2p.term import io_lib
from barrel_p2p.term.types import Pid

log = logging.getLogger("barrel_p2p.erlang")

MAX_TEXT: Final = 10_000  # characters of one event; it bounds the log

LEVELS: Final = {
    "emergency": logging.CRITICAL,
    "alert": logging.CRITICAL,
    "critical": logging.CRITICAL,
    "error": logging.ERROR,
    "warning": logging.WARNING,
    "notice": logging.INFO,
    "info": logging.INFO,
    "debug": logging.DEBUG,
}


def received(channel: Channel, message: Any) -> None:
    """Log an event that a peer sent. Nothing is formatted for a peer that has filled its share of the log."""
    arguments: list[Any] | None
    match message:
        case ("log", str(level), form, list(arguments), Mapping() as meta):
            pass
        case ("log", str(level), form, Mapping() as meta):
            arguments = None
        case _:
            return
    number = LEVELS.get(level)
    if number is None or not log.isEnabledFor(number) or not LIMIT.has_room(channel.name):
        return
    lines = "\n".join(map(printable, _text(form, arguments).split("\n")))  # ``LIMIT`` indents them
    pid = next((value for key, value in meta.items() if key == "pid" and isinstance(value, Pid)), None)
    log.log(number, "%s: %.*s", pid, MAX_TEXT, lines, extra={"peer": channel.name})


def _text(what: Any, arguments: list[Any] | None) -> str:
    """Write a format with its arguments, a text or a report. Never raises."""
    work = io_lib.Work(20 * MAX_TEXT)
    try:
        if arguments is not None:
            return io_lib.format(what, arguments, limit=MAX_TEXT, work=work)
        if isinstance(what, (bytes, str)) or (isinstance(what, list) and what and not isinstance(what[0], tuple)):
            return io_lib.chars(what, limit=MAX_TEXT, work=work)
    except ValueError:
        if arguments is not None:
            what = [what, *arguments]
    return io_lib.write(what, strings=True, limit=MAX_TEXT, work=work)
