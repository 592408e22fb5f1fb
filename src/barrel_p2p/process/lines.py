"""The calls and streams that wait for a busy channel. They hold up neither their processes nor work for other nodes.

Two large requests may fill a channel, so to wake all waiters at each opening would take quadratic time. A line wakes
one, and twice as many in each further turn of the event loop, until the gate closes again. Each sender keeps its order,
and the senders take turns (fair queuing).
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from typing import Final, Literal

from msgspec import Struct

from barrel_p2p.process.process import Gate, Process
from barrel_p2p.support.futures import set_result
from barrel_p2p.term.size import fits
from barrel_p2p.term.types import Atom, Pid

#: A request is short if it fits this often into the room below the hard limit. So short requests never use it up.
SHORT_SHARE: Final = 1024

#: What waits. Only the calls of one process have an order, so a backlog of one kind doesn't hold up the other kinds.
Kind = Literal["call", "pool call", "rpc", "stream"]


class Sender(Struct, frozen=True):
    """The owner of one queue within a line."""

    pid: Pid
    kind: Kind


class Unreachable(Exception):
    """The connection that a line has waited for could not be made."""


class Lines(dict[Atom, "Line"]):
    """The lines of a node, by peer. A line exists only while its gate is closed or somebody waits."""

    def at(self, node: Atom, gate: Gate) -> Line:
        if gate.line is None:
            gate.line = self[node] = Line(self, node, gate)
        return gate.line

    def holds(self, node: Atom, sender: Sender, request: object) -> bool:
        """Whether a call of this sender must wait."""
        return node in self and self[node].holds(sender, request)

    def has_suspended(self, node: Atom, process: Process) -> bool:
        return node in self and self[node].gate in (process.gates or ())

    def is_crowded_by_others(self, node: Atom, process: Process) -> bool:
        line = self.get(node)
        if line is None or not line.is_crowded:
            return False
        return not self.has_suspended(node, process) and not self.has_filled(node, process)

    def has_filled(self, node: Atom, process: Process) -> bool:
        """Whether the calls or replies of a process have found a channel busy since it last opened."""
        return node in self and Sender(process.pid, "call") in self[node].callers

    async def wait(self, node: Atom, sender: Sender, request: object) -> None:
        """Return when a call may be sent. Raise ``Unreachable``."""
        while self.holds(node, sender, request):
            line = self[node]
            if await line.wait(sender):
                return
            if line.is_unreachable:
                raise Unreachable

    def excuse(self, node: Atom, process: Process | None) -> Gate | None:
        """Let a process go on that the channel to a node has just suspended. Return the gate, if it has."""
        if process is None or not self.has_suspended(node, process):
            return None
        gate = self[node].gate
        gate.forget(process)
        process.released(gate)
        return gate

    def excuse_server(self, node: Atom, server: Process) -> Gate | None:
        """Do the same after a reply. The server's own calls to that node wait in the line instead."""
        gate = self.excuse(node, server)
        if gate is not None:
            self[node].callers.add(Sender(server.pid, "call"))
        return gate

    def excuse_calls(self, node: Atom, caller: Process | None) -> None:
        """A request may have suspended its process. Its further calls wait in the line instead.

        A spawned process itself still waits for the request of one of its tasks. Else it would run ahead of the calls
        that it starts next, change their arguments, and overtake them with its casts.
        """
        if caller is None or not self.has_suspended(node, caller):
            return
        line = self[node]
        line.callers.add(Sender(caller.pid, "call"))
        if caller.coro is None or caller.task is asyncio.current_task():
            self.excuse(node, caller)
        else:
            assert caller.gates is not None
            caller.gates[line.gate] = False


class _Queue(Struct):
    waiting: int = 0
    last_round: int = 0


class _Turn(Struct, frozen=True):
    is_first: bool  # It may send even at a closed gate.
    returns: int  # If another woken waiter has returned to the line since, this one would overtake it.


class Line:
    """The waiters at the gate of one channel, or of the queue for a connection that is being made.

    Attributes:
        callers: The processes whose calls or replies have found the channel busy since it opened. Their calls wait.
            An rpc and a call from outside of any process suspend nobody, so they wait only if the line is crowded.
        is_crowded: So much is queued that every call waits, unless its request is short.
        growth: The bytes by which the queue has grown with its latest message.
    """

    def __init__(self, lines: Lines, node: Atom, gate: Gate) -> None:
        self._lines: Final = lines
        self._node: Final = node
        self.gate: Final = gate
        self.callers: Final[set[Sender]] = set()
        self.is_crowded = False
        self.is_unreachable = False
        self.growth = 0
        self._room = 0
        self._queued = 0
        self._queues: Final[dict[Sender, _Queue]] = {}
        #: The round, the ticket and the future of each waiter. None means that the line has ended.
        self._heap: list[tuple[int, int, asyncio.Future[_Turn | None]]] = []
        self._tickets: Final = itertools.count()
        self._round = 0
        self._length = 0
        self._returns = 0
        self._next_wake: asyncio.Handle | None = None

    def measure(self, queued: int, hard_limit: int, excess: int = 0) -> None:
        """Take the bytes in the queue after a message. ``excess`` of them don't count towards the limit."""
        self.growth = queued - self._queued
        self._queued = queued
        self._room = max(0, hard_limit + excess - queued)
        self.is_crowded = queued > hard_limit // 2  # By default, the largest message fits into the other half.

    def holds(self, sender: Sender, request: object) -> bool:
        if sender in self._queues or sender in self.callers:
            return True
        return self.is_crowded and not fits(request, self._room // SHORT_SHARE)

    async def wait(self, sender: Sender) -> bool:
        """Wait for a turn, which must be used without an await. False: the line has ended, so look for a way again."""
        queue = self._queues.setdefault(sender, _Queue())
        queue.last_round = max(queue.last_round, self._round) + 1
        queue.waiting += 1
        self._length += 1
        place = (queue.last_round, next(self._tickets))
        try:
            while True:
                turn = await self._join(*place)
                if turn is None or self.gate.line is not self:
                    return False
                if turn.returns == self._returns and (turn.is_first or not self.gate.closed):
                    return True
                self._returns += 1
        finally:
            self._leave(sender, queue)

    def advance(self) -> None:
        """The gate has opened. One waiter goes in any case, because suspended processes may close it again at once."""
        self.callers.clear()
        self._queued = 0
        self.is_crowded = False
        self._wake(1, is_first=True)
        self._end_if_idle()

    def end(self) -> None:
        """Wake everybody."""
        self.gate.line = None
        if self._lines.get(self._node) is self:
            del self._lines[self._node]
        for _, _, future in sorted(self._heap):
            set_result(future, None)
        self._heap.clear()

    def _join(self, round_: int, ticket: int) -> asyncio.Future[_Turn | None]:
        future: asyncio.Future[_Turn | None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._heap, (round_, ticket, future))
        if not self.gate.closed:
            self._wake_soon(future.get_loop(), 1)
        return future

    def _leave(self, sender: Sender, queue: _Queue) -> None:
        queue.waiting -= 1
        if not queue.waiting:
            del self._queues[sender]
        self._length -= 1
        if len(self._heap) > 2 * self._length:  # Most of them were cancelled.
            self._heap = sorted(entry for entry in self._heap if not entry[2].done())
        self._end_if_idle()

    def _end_if_idle(self) -> None:
        if self.gate.line is self and not self.gate.closed and not self._length:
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
