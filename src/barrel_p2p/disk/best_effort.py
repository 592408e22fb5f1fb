"""File operations with a timeout, for work that a node can do without while its disk hangs.

Examples are pinning a peer's key, reading an endpoint file, and reloading a certificate. A thread can't be interrupted,
so an operation that times out goes on. Until it has ended, nobody waits for a further one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.disk.worker import Result
from barrel_p2p.support.executors import OrderedExecutor, in_thread
from barrel_p2p.support.threads import make_way

TIMEOUT_S: Final = 1.0  # A handshake has two such waits, and must leave a call some of its five seconds.
WAITS: Final = 10  # The timeout is split into this many waits, so a pause of the OS process costs only one.


class BestEffortIo:
    """Runs functions in one thread, in their order::

    if not io.hangs and await io.in_time(reading := io.start(path.read_bytes)):
        use(reading.result())
    """

    def __init__(self) -> None:
        self._thread = OrderedExecutor("barrel_p2p-best-effort-io")
        self._last: asyncio.Future[Any] | None = None
        self._overdue: asyncio.Future[Any] | None = None
        self._beside: set[asyncio.Future[Any]] = set()

    @property
    def hangs(self) -> bool:
        """Whether an operation has timed out, and is still running."""
        return self._overdue is not None and not self._overdue.done()

    def start(self, work: Callable[..., Result], *args: Any) -> asyncio.Future[Result]:
        operation = self._last = asyncio.wrap_future(self._thread.submit(work, *args))
        make_way(operation.done)
        return operation

    def start_beside(self, work: Callable[..., object], *args: Any) -> None:
        """Start an operation that holds up no other. Only ``finish`` waits for it."""
        operation = in_thread(work, *args)
        self._beside.add(operation)
        operation.add_done_callback(self._beside.discard)

    async def in_time(self, operation: asyncio.Future[Any]) -> bool:
        """Wait for an operation, unless the disk hangs. Return whether it is done. Otherwise it goes on."""
        for _ in range(WAITS):
            if operation.done() or self.hangs:
                return operation.done()
            await asyncio.wait([operation], timeout=TIMEOUT_S / WAITS)
        self._overdue = operation
        return operation.done()

    async def finish(self) -> None:
        """Wait for all operations that were started so far."""
        if self._last is not None:
            await asyncio.wait([self._last])
        if self._beside:
            await asyncio.wait(self._beside)
