"""Keeps a node from asking an overloaded host for more starts than that host takes.

A refusal by the host costs both nodes almost as much as a start, and comes late if either is behind. So a node that
was refused bounds its open questions to that host, and refuses further calls itself, as gRPC's adaptive throttling
does. Each start widens the window a little, until the host refuses again or the calls no longer fill it.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from msgspec import Struct

from barrel_p2p.entities.record.meter import PAUSE_S
from barrel_p2p.term.types import Atom

MIN_WINDOW: Final = 64
GROWTH: Final = 0.125  # for each start, so the host refuses about one question of nine
PATIENCE: Final = 1.5  # A call with so many times the timeout of the refused ones is left to the host.

Target = tuple[str, Atom | None]  # a kind and its host


class _Window(Struct):
    size: float
    timeout: float  # The longest timeout that the host has refused.
    until: float  # The window ends if the host is silent until then, because its keys may only wait for their store.


class Windows:
    """Counts the open questions of a node to each host."""

    def __init__(self) -> None:
        self._open: Counter[Target] = Counter()
        self._windows: dict[Target, _Window] = {}

    def __bool__(self) -> bool:
        return bool(self._windows)

    def opened(self, target: Target) -> None:
        self._open[target] += 1

    def closed(self, target: Target) -> None:
        self._open[target] -= 1
        if not self._open[target]:
            del self._open[target]

    def started(self, target: Target, now: float) -> None:
        window = self._windows.get(target)
        if window is not None and 2 * self._open[target] >= window.size:
            window.size, window.until = window.size + GROWTH, now + PAUSE_S

    def refused(self, target: Target, timeout: float, now: float) -> None:
        size, window = max(MIN_WINDOW, self._open[target]), self._windows.get(target)
        if window is not None and now < window.until:
            size, timeout = min(size, int(window.size)), max(timeout, window.timeout)
        self._windows[target] = _Window(size, timeout, now + PAUSE_S)

    def is_full(self, target: Target, timeout: float, now: float) -> bool:
        """Whether to refuse a call that needs a further question."""
        window = self._windows.get(target)
        if window is None or now >= window.until:
            return False
        return self._open[target] >= window.size and timeout < window.timeout * PATIENCE

    def expire(self, now: float) -> None:
        self._windows = {target: window for target, window in self._windows.items() if now < window.until}
