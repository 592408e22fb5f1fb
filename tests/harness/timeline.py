"""Virtual time for tests that drive state machines themselves."""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Callable
from math import inf
from typing import Any


class Timeline:
    """Calls functions in the order of their times, and those of one time in the order in which they were planned."""

    def __init__(self) -> None:
        self.now = 0.0
        self._planned: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []
        self._numbers = itertools.count()

    def at(self, when: float, call: Callable[..., object], *args: Any) -> None:
        heapq.heappush(self._planned, (when, next(self._numbers), call, args))

    def later(self, seconds: float, call: Callable[..., object], *args: Any) -> None:
        self.at(self.now + seconds, call, *args)

    def step(self, until: float = inf) -> bool:
        """Make the next call. Return False if there is none up to ``until``."""
        if not self._planned or self._planned[0][0] > until:
            return False
        when, _, call, args = heapq.heappop(self._planned)
        self.now = max(self.now, when)
        call(*args)
        return True

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self.step(end):
            pass
        self.now = end
