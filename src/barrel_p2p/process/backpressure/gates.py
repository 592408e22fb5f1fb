"""Suspends the senders to a busy channel or a full mailbox."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from enum import Enum, auto
from typing import TYPE_CHECKING, Final, Protocol

from barrel_p2p.support.futures import set_result
from barrel_p2p.term.types import Pid

if TYPE_CHECKING:
    from barrel_p2p.process.backpressure.queues import SendQueue
    from barrel_p2p.process.process import Process


class Suspension(Enum):
    """Who waits while a gate holds a process."""

    PROCESS_ONLY = auto()
    #: The calls of the process's other tasks wait too.
    ALSO_TASKS = auto()


class Progress(Protocol):
    """Two places among the bytes that were ever sent on a channel."""

    @property
    def written(self) -> int:
        """Their end."""

    @property
    def taken(self) -> int:
        """Up to where the peer has taken them."""


class Gate:
    """Makes senders wait, although ``send`` itself never waits.

    A busy channel or a full mailbox has a gate. ``Process.suspend(gate)`` closes the gate and holds a process that has
    sent there. The process runs on to its next await point. It resumes there when all gates that hold it are open.
    Erlang suspends a process that sends to a busy port in the same way.

    Attributes:
        owner: The process of this node whose mailbox the gate guards, or None.
        progress: Of the channel that the gate guards, or None.
        send_probe: Sends a probe to the process of another node whose mailbox the gate guards, see ``Process.probe``.
        blocks_calls: If false, a call of a held process opens the gate after ``CALL_DELAY_S``. The next message to the
            full mailbox closes it again.
        openings: How often it has opened.
        queue: The calls and streams that wait at the gate of a channel.
    """

    __slots__ = ("_futures", "_held", "blocks_calls", "closed", "openings", "owner", "progress", "queue", "send_probe")

    def __init__(self, owner: Process | None = None, *, progress: Progress | None = None) -> None:
        self.closed = False
        self.openings = 0
        self.owner = owner
        self.progress: Final = progress
        self.send_probe: Callable[[list[Pid]], None] | None = None
        self.blocks_calls = True
        self.queue: SendQueue | None = None
        self._held: dict[Process, None] = {}
        self._futures: dict[asyncio.Future[None], None] = {}

    def suspend(self, process: Process) -> None:
        """Close the gate and hold ``process``. Only ``Process.suspend`` calls this."""
        self.closed = True
        self._held[process] = None

    def forget(self, process: Process) -> None:
        """Stop holding a process, without a word to it."""
        self._held.pop(process, None)

    def open(self, *, keeps_queue: bool = False) -> None:
        """Let all held processes and waiting tasks go on. A queue that is kept moves only while the gate is open."""
        self.closed = False
        self.openings += 1
        held, self._held = self._held, {}
        for process in held:
            process.released(self)
        if self.queue is not None and not keeps_queue:
            self.queue.end()  # Its waiters wake first. The calls that wait for the gate itself are younger.
        self.wake()
        if self.queue is not None:
            self.queue.advance()

    def wake(self) -> None:
        """End the waits for a ``future``, whether or not the gate is open."""
        futures, self._futures = self._futures, {}
        for future in futures:
            set_result(future, None)

    def held_for_messages(self) -> list[Process]:
        """The processes that are held for what they have sent, and not only for the calls of their tasks."""
        return [process for process in self._held if (process.gates or {}).get(self) is Suspension.ALSO_TASKS]

    def future(self) -> asyncio.Future[None]:
        """A future that is done once the gate opens or wakes its waiters. Each waiter needs its own."""
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if self.closed:
            self._futures[future] = None
            future.add_done_callback(lambda done: self._futures.pop(done, None))  # Its waiter may time out.
        else:
            future.set_result(None)
        return future

    def __repr__(self) -> str:
        return f"<Gate {'closed' if self.closed else 'open'}, holds {len(self._held)}>"
