"""Bounds the calls of this node to running entities that are overloaded. See ``windows``.

One busy key must not cost the other keys of its host anything. So a refusal bounds only the calls to its process, and
only a warning (``hosting.admission``) bounds those to a whole host. Calls are counted only while there is a window.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from math import inf
from typing import Any, Final

from barrel_p2p.entities.record.meter import PAUSE_S
from barrel_p2p.entities.routing.windows import Window
from barrel_p2p.entities.wire import WARNING_S
from barrel_p2p.errors import Refused
from barrel_p2p.support.clock import Clock, Timers
from barrel_p2p.term.types import Atom, Pid

FIRST_WINDOW: Final = 1024  # for one process. It shrinks at once, but would take long to grow.
MIN_WINDOW: Final = 2  # So an entity finds its next call in the mailbox.
MIN_HOST_WINDOW: Final = 64
MAX_WINDOWS: Final = 100_000  # A warning may name any kind and any number, so both have this bound.


class Throttle:
    """The windows of one node, by pid or by kind and host."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._timers = Timers(clock)
        self.windows: dict[Hashable, Window] = {}

    def refused(self, pid: Pid, timeout: float, sent_at: float) -> None:
        """An entity has refused a call. The backlog from before its bound says nothing about the right size."""
        window, now = self._window(pid, MIN_WINDOW), self._clock.now()
        size: float = FIRST_WINDOW
        if window.is_bounded(now) and sent_at > window.since:
            size = window.open if window.size > 2 * window.open else window.size - 1
        window.bound(size, timeout, now)

    def warned(self, kind: str, host: Atom, busy: int, timeout: float) -> None:
        """A host is behind. One call for each of its ``busy`` entities keeps it at work."""
        if timeout < inf and len(self.windows) < MAX_WINDOWS:
            window, now = self._window((kind, host), MIN_HOST_WINDOW), self._clock.now()
            size = window.size if window.is_bounded(now) else min(busy, MAX_WINDOWS)
            window.bound(size, timeout, now, shrinks_s=WARNING_S)

    def _window(self, target: Hashable, least: int) -> Window:
        if "expire" not in self._timers:
            self._timers.start("expire", PAUSE_S, self._expire)
        return self.windows.setdefault(target, Window(least))

    def windows_of(self, kind: str, pid: Pid, timeout: float) -> list[Window]:
        """The windows that a call has to pass."""
        now, found = self._clock.now(), (self.windows.get(pid), self.windows.get((kind, pid.node)))
        return [window for window in found if window is not None and window.applies_to(timeout, now)]

    async def count(self, windows: list[Window], call: Callable[[], Awaitable[Any]]) -> Any:
        """Make a call that is open in these windows."""
        is_answered = True
        for window in windows:
            window.open += 1
        try:
            return await call()
        except BaseException as error:
            is_answered = isinstance(error, Refused)
            raise
        finally:
            now = self._clock.now()
            for window in windows:
                if is_answered:
                    window.answered(now)
                window.open -= 1

    def _expire(self) -> None:
        now = self._clock.now()
        for target in [target for target, window in self.windows.items() if not window.is_bounded(now)]:
            del self.windows[target]
        if self.windows:
            self._timers.start("expire", PAUSE_S, self._expire)

    def stop(self) -> None:
        self._timers.close()
