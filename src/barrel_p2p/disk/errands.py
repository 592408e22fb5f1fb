"""Small uses of files that a node can do without while their disk hangs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.disk.worker import Result
from barrel_p2p.support.executors import OrderedExecutor
from barrel_p2p.support.threads import make_way

TIMEOUT_S: Final = 1.0  # A handshake has two such waits, and must leave a call some of its five seconds.
WAITS: Final = 10  # The timeout is split into this many waits, so a pause of the OS process costs only one.


class Errands:
    """Runs functions in one thread, in their order::

    if not errands.hangs and await errands.in_time(reading := errands.start(path.read_bytes)):
        use(reading.result())
    """

    def __init__(self) -> None:
        self._thread = OrderedExecutor("barrel_p2p-errands")
        self._last: asyncio.Future[Any] | None = None
        self._overdue: asyncio.Future[Any] | None = None

    @property
    def hangs(self) -> bool:
        """Whether an errand was given up, and is still under way."""
        return self._overdue is not None and not self._overdue.done()

    def start(self, work: Callable[..., Result], *args: Any) -> asyncio.Future[Result]:
        errand = self._last = asyncio.wrap_future(self._thread.submit(work, *args))
        make_way(errand.done)
        return errand

    async def in_time(self, errand: asyncio.Future[Any]) -> bool:
        """Wait for an errand, unless the disk hangs. Return whether it is done. Otherwise it goes on."""
        for _ in range(WAITS):
            if errand.done() or self.hangs:
                return errand.done()
            await asyncio.wait([errand], timeout=TIMEOUT_S / WAITS)
        self._overdue = errand
        return errand.done()

    async def finish(self) -> None:
        """Wait for all errands so far."""
        if self._last is not None:
            await asyncio.wait([self._last])
