"""Says where a coroutine waits, or has crashed. ``Task.get_stack`` gives only the outermost frame."""

from __future__ import annotations

import gc
import os
import traceback
from collections.abc import Iterator
from types import FrameType
from typing import Any, Final

from barrel_p2p.process.reasons import MAX_FRAMES, OURS, is_pythons, ungrouped
from barrel_p2p.support.shown import printable, shown

MAX_MESSAGE: Final = 500  # characters
#: These awaitables have no attribute that leads to their async generator. It is the first object that they refer to.
_GENERATOR_STEPS: Final = ("anext_awaitable", "async_generator_asend", "async_generator_athrow")


def waits_at(awaited: Any) -> list[str]:
    """The lines of the program at which a coroutine waits, the innermost last."""
    places = []
    for frame in _frames(awaited):
        file = frame.f_code.co_filename
        if not file.startswith(OURS) and not is_pythons(file):
            places.append(printable(f"{file}:{frame.f_lineno} in {frame.f_code.co_qualname}"))
    return places[-MAX_FRAMES:]


def error_text(error: BaseException) -> str:
    """An exception with its file and line. A line of the program says more than one of a package that it uses."""
    places = []
    for frame, line in traceback.walk_tb(ungrouped(error).__traceback__):
        file = frame.f_code.co_filename
        if not file.startswith(OURS) and not is_pythons(file):
            places.append((file, line, frame.f_code.co_name))
    if not places:
        return printable(_with_message(error))
    own = [place for place in places if "site-packages" not in place[0]]
    file, line, function = (own or places)[-1]
    return printable(f"{_with_message(error)} ({os.path.basename(file)}:{line} in {function})")


def _with_message(error: BaseException) -> str:
    """The ``repr`` of some errors lacks what they say, such as the name of a missing file."""
    text = shown(error)
    try:
        message = str(error)[:MAX_MESSAGE]
    except Exception:  # A faulty ``__str__`` must not break the report.
        return text
    start = message[: MAX_MESSAGE // 2]  # ``text`` may be cut.
    if isinstance(error, BaseExceptionGroup) or start in text or repr(start)[1:-1] in text:
        return text
    return f"{type(error).__name__}: {message}"


def waits_for_task_group(awaited: Any) -> bool:
    """Whether a coroutine waits at the end of a task group of asyncio or anyio."""
    return any(frame.f_code.co_qualname == "TaskGroup.__aexit__" for frame in _frames(awaited))


def stack_text(awaited: Any) -> str:
    """The end of a log line that says where a coroutine waits. It is empty if only the library waits."""
    places = waits_at(awaited)
    if not places:
        return ""
    return "\n".join([". It waits at", *places])


def _frames(awaited: Any) -> Iterator[FrameType]:
    while awaited is not None:
        while type(awaited).__name__ in _GENERATOR_STEPS:
            awaited = gc.get_referents(awaited)[0]
        frame = getattr(awaited, "cr_frame", None) or getattr(awaited, "ag_frame", None)
        if frame is None:
            return
        yield frame
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "ag_await", None)
