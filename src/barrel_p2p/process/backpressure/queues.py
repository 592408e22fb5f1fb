"""The calls and streams that wait for a busy channel. They hold up neither their processes nor work for other nodes.

A channel's *gate* closes when a message finds the channel *busy*, and opens when it has drained. Above half of its hard
limit, the channel is also *congested*. ``holds`` says which requests must wait. Each gets a *round* from its sender's
backlog, by fair queuing, and the lowest round goes first. A *turn* is one large request, or ``TURN`` short ones.

Two large requests may fill a channel, so to wake all waiters at each opening would take quadratic time. A queue wakes
one turn's worth, and twice as many in each further turn of the event loop, until the gate closes again.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections.abc import Iterator
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from barrel_p2p.process.backpressure.backlog import LARGE, TURN, SenderQueue, Server
from barrel_p2p.process.backpressure.gates import Gate, Suspension
from barrel_p2p.process.backpressure.stalls import Stalls
from barrel_p2p.process.process import Process
from barrel_p2p.support.blocks import contextmanager
from barrel_p2p.support.futures import set_result
from barrel_p2p.term.size import is_shorter, is_tiny
from barrel_p2p.term.types import Atom, Pid

#: A request is tiny if it fits this often into the room below the hard limit. So tiny requests never use it up.
TINY_SHARE: Final = 1024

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


class _Turn(Struct, frozen=True):
    is_first: bool  # It may send even at a closed gate.
    returns: int  # If another woken waiter has returned to the queue since, this one would overtake it.


class _Waiter(NamedTuple):
    round: int
    ticket: int
    kind: Kind
    is_short: bool
    future: asyncio.Future[_Turn | None]  # None tells the waiter to look for a way again.


class _Overdue(Struct):
    """A spawned process that goes on although the channel is busy, because a call of its tasks has timed out."""

    process: Process
    gate: Gate  # It holds the process while later calls of its tasks wait.
    waiting: int = 0


class SendQueue:
    """The waiters at the gate of one channel, or of the queue for a connection that is being made.

    Attributes:
        is_congested: So much is queued that every call waits, unless its request is tiny.
        growth: The bytes by which the channel has grown with its latest message.
        last_suspended: The process that the latest message has suspended, unless it was suspended before.
    """

    def __init__(self, queues: SendQueues, node: Atom, gate: Gate) -> None:
        self._queues: Final = queues
        self.node: Final = node
        self._loop: Final = asyncio.get_running_loop()
        self.gate: Final = gate
        self.stalls: Final = Stalls(gate.progress)
        self.is_congested = False
        self.is_unreachable = False
        self.growth = 0
        self.last_suspended: Process | None = None
        #: The processes whose calls or replies have found the channel busy since it last drained. Their calls wait.
        #: An rpc and a call from outside of any process suspend nobody, so they wait only for a congested channel.
        self._fillers: Final[set[Pid]] = set()
        self._overdue: Final[dict[Pid, _Overdue]] = {}
        self._room = 0  # bytes left below the hard limit
        self._queued = 0
        self._backlogs: Final[dict[Sender, SenderQueue]] = {}
        self._heap: list[_Waiter] = []
        self._tickets: Final = itertools.count()
        self._round = 0  # the highest one that has been served
        self._length = 0
        self._returns = 0  # how often a woken waiter had to queue again
        self._next_wake: asyncio.Handle | None = None

    # --- who has filled the channel -----------------------------------------------------------------------------------

    def filled(
        self, sender: Process | None, queued: int, hard_limit: int, excess: int = 0, *, is_reply: bool = False
    ) -> None:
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
        elif is_reply:
            return  # A server's calls don't wait with it for its replies.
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

    def record_timeout(self, caller: Process) -> None:
        """A call has timed out. A process that waits for the calls of its tasks must get to see that."""
        if self._waits_for_tasks(caller) and caller.pid not in self._overdue:
            self._overdue[caller.pid] = _Overdue(caller, Gate())
        self._resume_if_overdue(Sender(caller.pid, "call"))

    def _waits_for_tasks(self, process: Process) -> bool:
        return process.gates is not None and process.gates.get(self.gate) is Suspension.PROCESS_ONLY

    def _resume_if_overdue(self, sender: Sender) -> None:
        overdue = self._overdue.get(sender.pid)
        if overdue is None or sender.kind != "call" or sender in self._backlogs:
            return
        if self._waits_for_tasks(overdue.process):
            self.resume(overdue.process)

    @contextmanager
    def _holding_if_overdue(self, sender: Sender) -> Iterator[None]:
        """Keep a process that was resumed by a timeout from running ahead of this call."""
        overdue = self._overdue.get(sender.pid)
        if overdue is None or sender.kind != "call" or overdue.process.task is asyncio.current_task():
            yield
            return
        overdue.waiting += 1
        overdue.process.suspend(overdue.gate, Suspension.PROCESS_ONLY)
        try:
            yield
        finally:
            overdue.waiting -= 1
            if not overdue.waiting:
                overdue.gate.open()

    # --- the waiters --------------------------------------------------------------------------------------------------

    def holds(self, sender: Sender, request: object, server: Server | None) -> bool:
        """Whether a request of this sender must wait."""
        if sender.kind == "call" and sender.pid in self._fillers:
            return True  # Even a short one might wait in the channel, where its timeout would run.
        backlog = self._backlogs.get(sender)
        if backlog is not None and (backlog.may_reach(server) or not is_shorter(request, LARGE)):
            return True
        return self.is_congested and not is_tiny(request, self._room // TINY_SHARE)

    async def wait(self, sender: Sender, server: Server | None = None, *, is_short: bool = False) -> bool:
        """Wait for a turn, which must be used without an await. False: the way may have changed, so check again."""
        if sender not in self._backlogs:
            self._backlogs[sender] = SenderQueue()
        round_ = self._backlogs[sender].add(server, self._round, is_short=is_short)
        self._length += 1
        try:
            with self._holding_if_overdue(sender):
                return await self._wait_for_round(round_, sender.kind, is_short)
        finally:
            self._leave(sender, server)

    def advance(self) -> None:
        """The gate has opened."""
        self._fillers.clear()
        self._overdue.clear()
        self.last_suspended = None
        self._queued = 0
        self.is_congested = False
        self._wake_first_turn()
        self._end_if_idle()

    def end(self) -> None:
        """Wake everybody."""
        self.gate.queue = None
        if self._queues.get(self.node) is self:
            del self._queues[self.node]
        for waiter in sorted(self._heap):
            set_result(waiter.future, None)
        self._heap.clear()

    def release_users_of_pools(self) -> None:
        """Let those go on who may find an instance on another node: calls of pools, and processes that have cast.

        The gate stays closed. Other calls keep their places, and the time for which the peer has taken nothing.
        """
        for process in self.gate.held_for_messages():
            if Sender(process.pid, "call") not in self._backlogs:  # Its next cast would overtake those calls.
                self.resume(process)
        for waiter in sorted(self._heap):
            if waiter.kind == "pool":
                set_result(waiter.future, None)
        self.gate.wake()

    async def _wait_for_round(self, round_: int, kind: Kind, is_short: bool) -> bool:
        ticket = next(self._tickets)
        while True:
            waiter = _Waiter(round_, ticket, kind, is_short, self._loop.create_future())
            heapq.heappush(self._heap, waiter)
            if not self.gate.closed:
                self._wake_soon(1)
            turn = await waiter.future
            if turn is None or self.gate.queue is not self:
                return False
            if turn.returns == self._returns and (turn.is_first or not self.gate.closed):
                self._round = max(self._round, round_)  # Not when it is woken, because it may have to return.
                return True
            self._returns += 1

    def _leave(self, sender: Sender, server: Server | None) -> None:
        backlog = self._backlogs[sender]
        backlog.remove(server)
        if backlog.is_empty:
            del self._backlogs[sender]
            self._resume_if_overdue(sender)
        self._length -= 1
        if len(self._heap) > 2 * self._length:  # Most of them were cancelled.
            self._heap = sorted(waiter for waiter in self._heap if not waiter.future.done())
        self._end_if_idle()

    def _end_if_idle(self) -> None:
        if self.gate.queue is self and not self.gate.closed and not self._length:
            self.end()

    def _wake_first_turn(self) -> None:
        """These waiters go in any case, because suspended processes may close the gate again at once."""
        for _ in range(TURN):
            waiter = self._wake_next(is_first=True)
            if waiter is None:
                return
            if not waiter.is_short:
                break
        self._wake_soon(2)

    def _wake_next(self, *, is_first: bool) -> _Waiter | None:
        while self._heap:
            waiter = heapq.heappop(self._heap)
            if not waiter.future.done():
                waiter.future.set_result(_Turn(is_first, self._returns))
                return waiter
        return None

    def _wake_soon(self, count: int) -> None:
        if self._next_wake is None:
            self._next_wake = self._loop.call_soon(self._wake_more, count)

    def _wake_more(self, count: int) -> None:
        self._next_wake = None
        if self.gate.closed:
            return
        for _ in range(count):
            if self._wake_next(is_first=False) is None:
                return
        self._wake_soon(2 * count)
