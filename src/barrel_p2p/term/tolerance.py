"""Encodes values even if they wouldn't arrive unchanged.

Normally the sender of such a value gets an error. But in two cases no caller could get it, and a refusal would lose
more than the encoding does:

- A node passes on what it holds, such as the values of a map. They may come from Erlang or from stored data, and a
  class's code may have accepted them only at an earlier time.
- The state that ``handoff`` returns is the last chance to save anything.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final, TypeVar

from barrel_p2p.errors import EncodeError, MessageTooLarge

Result = TypeVar("Result")
Report = Callable[[str], object]

#: Who hears of a loss instead of the caller. The codec calls the checks without an argument of ours.
_report: Final[ContextVar[Report | None]] = ContextVar("barrel_p2p_loss_report", default=None)


def current() -> Report | None:
    return _report.get()


def refuse(loss: str, error: type[Exception] = EncodeError) -> None:
    """Raise the error, unless losses are tolerated."""
    report = _report.get()
    if report is None:
        raise error(loss)
    report(loss)


def reporting(report: Report, function: Callable[..., Result], *arguments: Any) -> Result:
    """Call a function that encodes. ``report`` gets the text of each loss."""
    token = _report.set(report)
    try:
        return function(*arguments)
    finally:
        _report.reset(token)


def unchecked(function: Callable[..., Result], *arguments: Any) -> Result:
    """Call a function that encodes what this node holds, without looking for losses."""
    return reporting(_ignore, function, *arguments)


def passing_on(function: Callable[..., Result], *arguments: Any) -> Result:
    """Like ``unchecked``, but cheaper for plain terms. An ``EncodeError`` must leave the function without an effect."""
    try:
        return function(*arguments)
    except MessageTooLarge:
        raise
    except EncodeError:
        return unchecked(function, *arguments)


def is_unchecked() -> bool:
    return _report.get() is _ignore


def _ignore(loss: str) -> None:
    pass
