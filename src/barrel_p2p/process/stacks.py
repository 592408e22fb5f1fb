"""Says where a coroutine waits. ``Task.get_stack`` gives only the outermost frame."""

from __future__ import annotations

import gc
from inspect import isasyncgen
from typing import Any

from barrel_p2p.process.reasons import MAX_FRAMES, OURS, is_pythons
from barrel_p2p.support.shown import printable


def waits_at(awaited: Any) -> list[str]:
    """The lines of the program at which a coroutine waits, the innermost last."""
    places = []
    while awaited is not None:
        if type(awaited).__name__ == "async_generator_asend":  # It has no attribute that leads to its generator.
            awaited = next(filter(isasyncgen, gc.get_referents(awaited)), None)
        frame = getattr(awaited, "cr_frame", None) or getattr(awaited, "ag_frame", None)
        if frame is None:
            break
        file = frame.f_code.co_filename
        if not file.startswith(OURS) and not is_pythons(file):
            places.append(printable(f"{file}:{frame.f_lineno} in {frame.f_code.co_qualname}"))
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "ag_await", None)
    return places[-MAX_FRAMES:]


def stack_text(awaited: Any) -> str:
    """The end of a log line that says where a coroutine waits. It is empty if only the library waits."""
    places = waits_at(awaited)
    if not places:
        return ""
    return "\n".join([". It waits at", *places])
