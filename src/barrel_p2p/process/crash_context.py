"""Lets the log line about a crash see the context variables of the code that has crashed, such as a request id.

That code may have run in another task, or within middleware that has reset its variables since.
"""

from __future__ import annotations

from contextvars import Context, ContextVar, copy_context
from typing import Final

_crashed_in: Final[ContextVar[Context | None]] = ContextVar("barrel_p2p_crashed_in", default=None)


def record_crash(variables: Context) -> None:
    """The exception that the current task passes on was raised with these variables."""
    innermost = variables.get(_crashed_in)
    _crashed_in.set(variables if innermost is None else innermost)


def forget_crash() -> None:
    _crashed_in.set(None)


def take_crash_context() -> Context:
    """The variables in which to log the current exception."""
    variables = _crashed_in.get()
    if variables is None:
        return copy_context()
    forget_crash()
    return variables.copy()
