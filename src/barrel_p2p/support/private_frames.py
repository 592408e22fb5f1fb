"""Keeps secrets out of crash reports. Error trackers record the local variables of each frame in a traceback."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import wraps
from traceback import clear_frames
from typing import Any, TypeVar, cast

# Behind a ``ParamSpec``, editors would lose the docstrings of keywords such as ``cookie``.
Function = TypeVar("Function", bound=Callable[..., Any])


def private_frames(function: Function) -> Function:
    """Let the tracebacks of a function show its lines, but neither its variables nor those of what it calls."""

    @wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        earlier = sys.exception()
        try:
            return function(*args, **kwargs)
        except Exception as error:
            del args, kwargs
            _clear(error, earlier)
            raise

    return cast("Function", call)


def _clear(error: BaseException | None, earlier: BaseException | None) -> None:
    """The chain of an error may go on with an ``earlier`` one, which belongs to the caller."""
    while error is not None and error is not earlier:
        clear_frames(error.__traceback__)
        error = error.__context__
