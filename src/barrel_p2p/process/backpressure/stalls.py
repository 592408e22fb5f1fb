"""Ends the waits for a peer that takes no bytes.

No event reports progress, because each acknowledgement would have to wake the event loop. So the waits with one timeout
share a timer that samples the progress. It counts samples and not seconds: while this node's own event loop is blocked,
its bytes may not leave, and the peer isn't to blame.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextvars import Context
from typing import Final

from barrel_p2p.process.backpressure.gates import Progress
from barrel_p2p.support.blocks import asynccontextmanager

SAMPLES: Final = 10  # in each timeout. So a wait ends at most a tenth of its timeout late.


class Stalls:
    """Limits the waits at one channel. ``progress`` is None while the connection is being made."""

    def __init__(self, progress: Progress | None) -> None:
        self._progress: Final = progress
        self._by_timeout: Final[dict[float, _Sampler]] = {}

    @asynccontextmanager
    async def limit(self, timeout: float) -> AsyncIterator[None]:
        """Raise TimeoutError once the peer has taken nothing for ``timeout`` seconds of the block."""
        async with asyncio.timeout(None) as limit:
            if timeout not in self._by_timeout:
                self._by_timeout[timeout] = _Sampler(self._progress, timeout / SAMPLES)
            sampler = self._by_timeout[timeout]
            sampler.add(limit)
            try:
                yield
            finally:
                del sampler.waits[limit]
                if not sampler.waits:
                    sampler.cancel()
                    del self._by_timeout[timeout]


class _Sampler:
    """The waits with one timeout.

    Attributes:
        waits: Oldest first, each with the number of the sample from which it counts.
    """

    def __init__(self, progress: Progress | None, interval_s: float) -> None:
        self._progress: Final = progress
        self._interval_s: Final = interval_s
        self._loop: Final = asyncio.get_running_loop()
        self.waits: Final[dict[asyncio.Timeout, int]] = {}
        self._samples = 0
        self._moved_at = 0  # the last sample that has found progress
        self._taken = self._read()
        self._timer = self._start_timer()

    def add(self, limit: asyncio.Timeout) -> None:
        is_between_samples = bool(self.waits)
        self.waits[limit] = self._samples + 1 if is_between_samples else self._samples

    def cancel(self) -> None:
        self._timer.cancel()

    def _read(self) -> int:
        return 0 if self._progress is None else self._progress.taken

    def _start_timer(self) -> asyncio.TimerHandle:
        return self._loop.call_later(self._interval_s, self._sample, context=Context())

    def _sample(self) -> None:
        self._samples += 1
        self._timer = self._start_timer()
        taken = self._read()
        if taken > self._taken:
            self._taken = taken
            self._moved_at = self._samples
        for limit, since in self.waits.items():
            if self._samples - max(since, self._moved_at) < SAMPLES:
                break
            if limit.when() is None:
                limit.reschedule(self._loop.time())
