"""The event loop of every Python program here: uvloop's if it is installed, as for ``barrel_p2p.run``.

``messages --loop asyncio`` chooses Python's own instead, for our nodes and for the rivals alike.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine
from typing import Any, Final

CHOICE: Final = "BENCH_LOOP"  # an environment variable, because the programs are children of the benchmark


def run(main: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner(loop_factory=_factory()) as runner:
        runner.run(main)


def name() -> str:
    """The loop that programs get, for the table of versions."""
    return "asyncio" if _factory() is None else "uvloop"


def _factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    if os.environ.get(CHOICE) == "asyncio":
        return None
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.new_event_loop
