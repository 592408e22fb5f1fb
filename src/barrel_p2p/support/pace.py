"""Splits long work that somebody waits for into short steps of the event loop."""

from __future__ import annotations

import asyncio
from typing import Final

from barrel_p2p.support.clock import precise_clock

STEP_S: Final = 0.001  # With the piece of work that ends it, a step stays below 5 ms.
PROCESSES_PER_PIECE: Final = 500  # Inspecting this many takes about as long as a step.


class Pace:
    """A step may also take as long as the other tasks took before it. Else the work would starve on a busy node."""

    def __init__(self) -> None:
        self._now = precise_clock(asyncio.get_running_loop())
        self._end = self._now() + STEP_S

    async def give_way(self) -> None:
        """Await this between two pieces of the work."""
        paused = self._now()
        if paused >= self._end:
            await asyncio.sleep(0)
            resumed = self._now()
            self._end = resumed + max(STEP_S, resumed - paused)
