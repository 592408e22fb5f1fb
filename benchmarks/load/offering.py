"""The load generator. Its calls begin at a fixed rate, whether or not earlier ones were answered."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from barrel_p2p import BarrelError

CALLERS: Final = (50, 500)  # that wait for their answers. More of them fill larger batches, but may be refused
AT_ONCE: Final = 200  # calls that begin in one turn, so that a generator that is behind still reads answers
TICK_S: Final = 0.002
# Only the last part of a stretch counts. Before it, queues still fill, no call has timed out, and no entity has ended.
COUNTED: Final = 1 / 2
CALM: Final = 1 / 3  # the load after a rush, as a share of the capacity


@dataclass
class Stretch:
    """The calls that began in a stretch of time. ``answers`` has the end and the duration of those that succeeded."""

    end: float
    begun: int = 0
    answers: list[tuple[float, float]] = field(default_factory=list)

    def counted(self, seconds: float, earlier: Stretch | None = None) -> list[float]:
        """The durations of the calls that have succeeded in the last seconds, also of those that began earlier."""
        answers = self.answers + (earlier.answers if earlier else [])
        return [took for at, took in answers if self.end - seconds <= at < self.end]


class Generator:
    """``request(number)`` makes one call. No number is used twice."""

    def __init__(self, request: Callable[[int], Awaitable[object]]) -> None:
        self._request = request
        self.begun = 0
        self._calls: set[asyncio.Task[None]] = set()

    async def capacity(self, callers: int, seconds: float) -> float:
        """The calls a second that succeed while each caller waits for its answer."""
        stretch = Stretch(time.perf_counter() + seconds)

        async def caller() -> None:
            while time.perf_counter() < stretch.end:
                await self._call(stretch)

        await asyncio.gather(*(caller() for _ in range(callers)))
        return len(stretch.counted(seconds * COUNTED)) / (seconds * COUNTED)

    async def rush(
        self, capacity: float, load: float, seconds: float, rest_s: float, check_s: float
    ) -> Sequence[float]:
        """Offer ``load`` times the capacity. Then offer a calm rate for ``rest_s``, and for ``check_s`` more.

        Return the calls a second that were offered and answered, their median and 99th percentile in seconds, and
        how many calls began and succeeded in the check. The last figure counts the failed calls of the rush.
        """
        counted_s = seconds * COUNTED
        early = await self._offer(capacity * load, seconds - counted_s)
        late = await self._offer(capacity * load, counted_s)
        await self._offer(capacity * CALM, rest_s)
        check = await self._offer(capacity * CALM, check_s)
        await asyncio.gather(*self._calls)
        times = sorted(late.counted(counted_s, early))
        median, slow = (times[len(times) * percent // 100] if times else math.nan for percent in (50, 99))
        offered = min(early.begun / (seconds - counted_s), late.begun / counted_s)
        failed = sum(each.begun - len(each.answers) for each in (early, late))
        return offered, len(times) / counted_s, median, slow, check.begun, len(check.answers), failed

    async def _offer(self, rate: float, seconds: float) -> Stretch:
        began = time.perf_counter()
        stretch = Stretch(began + seconds)
        while (now := time.perf_counter()) < stretch.end:
            due = math.ceil((now - began) * rate) - stretch.begun
            for _ in range(min(due, AT_ONCE)):
                task = asyncio.create_task(self._call(stretch))
                self._calls.add(task)
                task.add_done_callback(self._calls.discard)
                stretch.begun += 1
            await asyncio.sleep(0 if due > AT_ONCE else TICK_S)
        return stretch

    async def _call(self, stretch: Stretch) -> None:
        began = time.perf_counter()
        self.begun += 1
        try:
            await self._request(self.begun)
        except (BarrelError, TimeoutError):
            return
        now = time.perf_counter()
        stretch.answers.append((now, now - began))
