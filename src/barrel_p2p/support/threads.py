"""Threads beside an event loop, with the GIL and without it."""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import Callable
from contextvars import Context, ContextVar
from typing import Final

from barrel_p2p._native import has_gil

PAUSE_S: Final = 0.0001  # long enough for a thread that waits for the GIL to wake up and take it
INTERVAL_S: Final = 0.001  # between two pauses; the resolution of the loop's timers
BACKOFF: Final = 0.05  # of the time so far, if that is a longer interval. A minute's wait thus costs 180 pauses
MIN_UVLOOP_WITHOUT_GIL: Final = (0, 23)  # Earlier versions count their waiting callbacks without a lock.
THREADS_INHERIT_CONTEXT: Final = bool(getattr(sys.flags, "thread_inherit_context", False))

_probe: Final[ContextVar[object]] = ContextVar("barrel_p2p_probe")


def make_way(is_done: Callable[[], bool], *, backoff: float = BACKOFF) -> Pauses:
    """Let other threads have the GIL now and then, until ``is_done()`` is true.

    A thread that has waited 5 ms for the GIL forces a switch. But a busy event loop releases the GIL in each turn, and
    takes it back before the thread is awake. Each such release restarts the 5 ms, so the thread gets the GIL only by
    luck. ``sys.setswitchinterval`` would help, but it belongs to the program. So the loop steps aside instead.

    A thread that computes, and doesn't wait for a disk or a server, needs ``backoff=0``.
    """
    return Pauses(is_done, backoff)


class Pauses:
    """The timer of ``make_way``. Without ``cancel``, it ends at its first run after the work."""

    def __init__(self, is_done: Callable[[], bool], backoff: float) -> None:
        self._timer: asyncio.TimerHandle | None = None
        if has_gil():
            self._is_done = is_done
            self._backoff = backoff
            self._loop = asyncio.get_running_loop()
            self._began = self._loop.time()
            self._timer = self._loop.call_later(INTERVAL_S, self._pause)

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _pause(self) -> None:
        self._timer = None  # The cycle would keep the thread's result until the next collection.
        if not self._is_done():
            time.sleep(PAUSE_S)
            delay = max(INTERVAL_S, (self._loop.time() - self._began) * self._backoff)
            self._timer = self._loop.call_later(delay, self._pause)


def start_without_context(thread: threading.Thread) -> None:
    """Start a thread of the library. In free-threaded Python it would otherwise keep its creator's variables alive."""
    Context().run(thread.start)


def threads_are_greenlets() -> bool:
    """Whether gevent has patched ``threading``."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and monkey.is_module_patched("threading")


def is_context_inherited() -> bool:
    """Whether the caller runs in the context that its thread got from its creator, as in free-threaded Python.

    A function of ``asyncio.to_thread`` doesn't, because it enters a context of its own.
    """
    if not THREADS_INHERIT_CONTEXT:
        return False
    inherited: Context | None = getattr(threading.current_thread(), "_context", None)
    # Python doesn't reveal the current context. But a change shows only in that one.
    token = _probe.set(None)
    is_current = inherited is not None and _probe in inherited
    _probe.reset(token)
    return is_current


def loses_wakeups(loop_class: type[asyncio.AbstractEventLoop]) -> bool:
    """Whether ``call_soon_threadsafe`` may fail to wake such a loop. Each send of a thread relies on it."""
    uvloop = sys.modules.get("uvloop")
    if has_gil() or uvloop is None or not issubclass(loop_class, uvloop.Loop):
        return False
    major, minor, *_ = uvloop.__version__.split(".")
    return (int(major), int(minor)) < MIN_UVLOOP_WITHOUT_GIL
