"""The processes of ``node.process()``. They run in tasks that belong to other code, such as a web server."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from barrel_p2p.process.current import current
from barrel_p2p.process.process import Process
from barrel_p2p.process.reasons import SHUTDOWN
from barrel_p2p.process.runtime import Block, Runtime
from barrel_p2p.support.blocks import contextmanager
from barrel_p2p.term.types import Pid


class TaskProcesses:
    """The open blocks of one incarnation of a node. The runtime ends only the processes whose tasks it has started."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._ended: dict[Process, asyncio.Future[None]] = {}

    @contextmanager
    def block(self, max_mailbox: int | None, when_full: str) -> Iterator[Pid]:
        with Block(self._runtime, None, max_mailbox, when_full) as process:
            self._ended[process] = self._runtime.loop.create_future()
            try:
                yield process.pid
            finally:
                self._ended.pop(process).set_result(None)

    async def stop(self) -> None:
        """End all blocks but the caller's, and give them time to unwind. Their tasks go on."""
        task, caller = asyncio.current_task(), current.get()
        others = [process for process in self._ended if process.task is not task and process is not caller]
        for process in others:
            self._runtime.terminate(process, SHUTDOWN)
        if others:
            await asyncio.wait([self._ended[process] for process in others], timeout=self._runtime.exit_grace)
