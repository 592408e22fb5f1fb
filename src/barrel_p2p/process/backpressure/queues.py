"""The calls and streams that wait for a busy channel. They hold up neither their processes nor work for other nodes.

Two large requests may fill a channel, so to wake all waiters at each opening would take quadratic time. A queue wakes
one, and twice as many in each further turn of the event loop, until the gate closes again. Each sender keeps its order,
and the senders take turns (fair queuing).
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from typing import Final, Literal

from msgspec import Struct

from barrel_p2p.process.backpressure.gates import Gate, Suspension
from barrel_p2p.process.process import Process
from barrel_p2p.support.futures import set_result
from barrel_p2p.term.size import fits
from barrel_p2p.term.types import Atom, Pid

#: A request is short if it fits this often into the room below the hard limit. So short requests never use it up.
SHORT_SHARE: Final = 1024

#: What waits. Only the calls of one process have an order, so a backlog of one kind doesn't hold up the other kinds.
Kind = Literal["call", "pool", "rpc", "stream"]


class Sender(Struct, frozen=True):
    """The owner of one backlog within a queue."""

    pid: Pid
    kind: Kind


class Unreachable(Exception):
    """The connection that a queue has waited for could not be made."""


class SendQueues(dict[Atom, "SendQueue"]):
    """The queues of a node, by peer. A queue exists only while its gate is closed or somebody waits."""

    def at(self, node: Atom, gate: Gate) -> SendQueue:
        if gate.queue is None:
            gate.queue = self[node] = SendQueue(self, node, gate)
        return gate.queue

    def suspending(self, node: Atom, process: Process | None) -> SendQueue | None:
        """The queue for a node, if its gate holds this process."""
        queue = self.get(node)
        if queue is None or process is None or not queue.has_suspended(process):
            return None
        return queue


class _Backlog(Struct):
    waiting: int = 0
    last_round: int = 0


class _Turn(Struct, frozen=True):
    is_first: bool  # It may send even at a closed gate.
    returns: int  # If another woken waiter has returned to the queue since, this one would overtake it.


class SendQueue:
    """The waiters at the gate of one channel, or of the queue for a connection that is being made.

    Attributes:
        is_congested: So much is queued that every call waits, unless its request is short.
        growth: The bytes by which the channel has grown with its latest message.
        last_suspended: The process that the latest message has suspended, unless it was suspended before.
    """

    def __init__(self, queues: SendQueues, node: Atom, gate: Gate) -> None:
        self._queues: Final = queues
        self._node: Final = node
        self.gate: Final = gate
        self.is_congested = False
        self.is_unreachable = False
        self.growth = 0
        self.last_suspended: Process | None = None
        #: The processes whose calls or replies have found the channel busy since it last drained. Their calls wait.
        #: An rpc and a call from outside of any process suspend nobody, so they wait only for a congested channel.
        self._fillers: Final[set[Pid]] = set()
        self._room = 0
        self._queued = 0
        self._backlogs: Final[dict[Sender, _Backlog]] = {}
        #: The round, the ticket and the future of each waiter. None means that the queue has ended.
        self._heap: list[tuple[int, int, asyncio.Future[_Turn | None]]] = []
        self._tickets: Final = itertools.count()
        self._round = 0
        self._length = 0
        self._returns = 0
        self._next_wake: asyncio.Handle | None = None

    # --- who has filled the channel -----------------------------------------------------------------------------------

    def filled(self, sender: Process | None, queued: int, hard_limit: int, excess: int = 0) -> None:
        """A message has found the channel busy, so suspend its sender.

        Args:
            queued: The bytes in the channel after that message.
            excess: How many of these bytes don't count towards ``hard_limit``.
        """
        self.gate.closed = True
        self.growth = queued - self._queued
        self._queued = queued
        self._room = max(0, hard_limit + excess - queued)
        self.is_congested = queued > hard_limit // 2  # By default, the largest message fits into the other half.
        self.last_suspended = None
        if sender is None:
            return
        if not self.has_suspended(sender):
            self.last_suspended = sender
        sender.suspend(self.gate)

    def has_suspended(self, process: Process) -> bool:
        return self.gate in (process.gates or ())

    def has_unsent_requests(self, process: Process) -> bool:
        """Whether the calls or replies of a process have found the channel busy since it last drained."""
        return process.pid in self._fillers

    def is_congested_by_others(self, process: Process) -> bool:
        return self.is_congested and not self.has_suspended(process) and not self.has_unsent_requests(process)

    def resume(self, process: Process) -> None:
        """Let a process go on that this channel has suspended."""
        self.gate.forget(process)
        process.released(self.gate)

    def resume_server(self, server: Process) -> None:
        """Let a server go on that its reply has suspended. Its own calls to that node wait in the queue instead."""
        self._fillers.add(server.pid)
        self.resume(server)

    def resume_caller(self, caller: Process) -> None:
        """Let a process go on that its call has suspended. Its further calls wait in the queue instead.

        A spawned process itself still waits for the call of one of its tasks. Otherwise it would run ahead of the calls
        that it starts next, change their arguments, and overtake them with its casts.
        """
        self._fillers.add(caller.pid)
        if caller.coro is None or caller.task is asyncio.current_task():
            self.resume(caller)
        else:
            caller.suspend(self.gate, Suspension.PROCESS_ONLY)

    # --- the waiters --------------------------------------------------------------------------------------------------

    def holds(self, sender: Sender, request: object) -> bool:
        """Whether a request of this sender must wait."""
        if sender in self._backlogs or (sender.kind == "call" and sender.pid in self._fillers):
            return True
        return self.is_congested and not fits(request, self._room // SHORT_SHARE)

    async def wait(self, sender: Sender) -> bool:
        """Wait for a turn, which must be used without an await. False: the queue has ended, so look for a way again."""
        backlog = self._backlogs.setdefault(sender, _Backlog())
        backlog.last_round = max(backlog.last_round, self._round) + 1
        backlog.waiting += 1
        self._length += 1
        place = (backlog.last_round, next(self._tickets))
        try:
            while True:
                turn = await self._join(*place)
                if turn is None or self.gate.queue is not self:
                    return False
                if turn.returns == self._returns and (turn.is_first or not self.gate.closed):
                    return True
                self._returns += 1
        finally:
            self._leave(sender, backlog)

    def advance(self) -> None:
        """The gate has opened. One waiter goes in any case, because suspended processes may close it again at once."""
        self._fillers.clear()
        self.last_suspended = None
        self._queued = 0
        self.is_congested = False
        self._wake(1, is_first=True)
        self._end_if_idle()

    def end(self) -> None:
        """Wake everybody."""
        self.gate.queue = None
        if self._queues.get(self._node) is self:
            del self._queues[self._node]
        for _, _, future in sorted(self._heap):
            set_result(future, None)
        self._heap.clear()

    def _join(self, round_: int, ticket: int) -> asyncio.Future[_Turn | None]:
        future: asyncio.Future[_Turn | None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._heap, (round_, ticket, future))
        if not self.gate.closed:
            self._wake_soon(future.get_loop(), 1)
        return future

    def _leave(self, sender: Sender, backlog: _Backlog) -> None:
        backlog.waiting -= 1
        if not backlog.waiting:
            del self._backlogs[sender]
        self._length -= 1
        if len(self._heap) > 2 * self._length:  # Most of them were cancelled.
            self._heap = sorted(entry for entry in self._heap if not entry[2].done())
        self._end_if_idle()

    def _end_if_idle(self) -> None:
        if self.gate.queue is self and not self.gate.closed and not self._length:
            self.end()

    def _wake(self, count: int, *, is_first: bool) -> None:
        woken = 0
        while self._heap and woken < count:
            self._round, _, future = heapq.heappop(self._heap)
            if not future.done():
                future.set_result(_Turn(is_first, self._returns))
                woken += 1
        if woken:
            self._wake_soon(future.get_loop(), 2 * count)

    def _wake_soon(self, loop: asyncio.AbstractEventLoop, count: int) -> None:
        if self._next_wake is None:
            self._next_wake = loop.call_soon(self._wake_more, count)

    def _wake_more(self, count: int) -> None:
        self._next_wake = None
        if not self.gate.closed:
            self._wake(count, is_first=False)
