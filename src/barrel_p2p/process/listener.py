"""The queue of a ``listen`` block.

The queue is the mailbox of a process that runs no code, so a listener has the bounds and the guarantees of a
subscriber. That process isn't the current one. A task can therefore have several listeners beside its own mailbox.
"""

from __future__ import annotations

import asyncio
from _thread import get_ident
from collections.abc import Callable, Iterator
from typing import Any, Final, Self

from barrel_p2p._native import Waiter
from barrel_p2p.errors import ReceiveConflict
from barrel_p2p.process.bounded import BoundedProcess, WhenFull
from barrel_p2p.process.current import caller_in, runtime_of
from barrel_p2p.process.process import RUNNING, Process
from barrel_p2p.process.runtime import Block, Runtime
from barrel_p2p.support.blocks import contextmanager
from barrel_p2p.support.waiting import raise_next_turn

Unwrap = Callable[[Any], Any]


@contextmanager
def listening(
    runtime: Runtime, topic: str | bytes, max_mailbox: int | None, when_full: WhenFull, unwrap: Unwrap | None = None
) -> Iterator[Listener]:
    """Make a listener for a block. The caller subscribes its ``process``."""
    runtime_of(runtime)  # checks the thread
    owner = caller_in(runtime)
    with Block(runtime, None, max_mailbox, when_full, is_current=False) as process:
        process.label = f"listener of {topic!r:.80}"
        if owner is not None and isinstance(process, BoundedProcess):
            process.gate.owner = owner  # It empties the mailbox, so it must never wait for room in it.
        listener = Listener(process, owner, unwrap)
        runtime.on_stopped[listener.wake] = None
        try:
            yield listener
        finally:
            del runtime.on_stopped[listener.wake]
            listener.wake()  # The end of the process would cancel a reader in another task.


class Listener:
    """Iterates over a mailbox until its process ends, or until it is empty and the node has stopped.

    Args:
        owner: The process in which the block runs, if there is one.
        unwrap: Turns a message of the mailbox into an item.
    """

    __slots__ = ("_owner", "_runtime", "_unwrap", "process")

    def __init__(self, process: Process, owner: Process | None, unwrap: Unwrap | None) -> None:
        self.process: Final = process
        self._runtime = process.runtime
        self._owner = owner
        self._unwrap = unwrap

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        process = self.process
        runtime = self._runtime
        owner = self._owner
        if get_ident() != runtime.thread:
            runtime_of(runtime)  # raises
        if owner is not None and owner.gates and owner.task is asyncio.current_task():
            await owner.wait_for_gates()  # A loop that passes its messages on gets backpressure, as in ``receive``.
        if runtime.now() >= process.slice_end:
            process.end_slice()
        if process.reductions > 0:
            process.reductions -= 1
        elif process.should_yield():
            self._begin_slice()  # before the pause, which may be cancelled each time
            await asyncio.sleep(0)
        while not process.mailbox:
            await self._wait()
        message = process.mailbox.popleft()
        process.taken += 1
        if process.bounded:
            process.release_senders()
        return message if self._unwrap is None else self._unwrap(message)

    def wake(self) -> None:
        """Let a waiting reader see that no more messages will come."""
        waiter = self.process.waiter
        if waiter is not None:
            self.process.waiter = None
            waiter.set_result(None)

    async def _wait(self) -> None:
        process = self.process
        if process.status != RUNNING or self._runtime.has_stopped:
            await raise_next_turn(StopAsyncIteration())
        if process.waiter is not None:
            raise ReceiveConflict("another task waits for this listener already: give each task its own listen() block")
        waiter = process.waiter = Waiter(self._runtime.loop)
        process.wakes += 1
        try:
            await waiter
        finally:
            if process.waiter is waiter:
                process.waiter = None
        self._begin_slice()

    def _begin_slice(self) -> None:
        process = self.process
        process.reductions = process.budget
        process.slice_end = self._runtime.now() + process.slice_s
