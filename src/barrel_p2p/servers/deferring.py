"""Knows whether a node is ready for a reply. ``waiting.py`` holds its calls until then, and serves other nodes.

A node is *slow* from the reply that fills its connection until the connection's *gate* opens. Its calls are *deferred*
meanwhile. ``SlowCallers`` decides whose turn it is, and keeps the calls in queues, its *lanes*. A node has one lane for
each method with a ``max_concurrency``, and one for all other methods.

Deferred calls have three consequences for the server:

- A later message of their senders must not overtake them: ``put_back_if_overtaking``.
- The server isn't idle, although its mailbox is empty, so its timeout must not begin: ``wait_for_mail``.
- A pool lets a call go last if its reply would arrive after its deadline. So it must measure how long the replies to a
  slow node take. ``begin``, ``end_handler`` and ``end_with`` report each call's beginning and reply to ``ReplyTimes``.

Invariant: ``_slow`` exists whenever a node is slow or a call is deferred. Without it, no method here has work to do.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from barrel_p2p._native import Waiter
from barrel_p2p.process.backpressure.gates import Gate
from barrel_p2p.servers.call_queue import Call, Run
from barrel_p2p.servers.overtaking import put_back_if_behind
from barrel_p2p.servers.queueing import Queueing
from barrel_p2p.servers.slow_callers import SlowCallers
from barrel_p2p.term.types import Atom

if TYPE_CHECKING:
    from barrel_p2p.servers.server_loop import ServerLoop


class Deferring:
    """Connects the ``SlowCallers`` of one server to its loop and to the gates."""

    __slots__ = ("_idle_waiter", "_loop", "_process", "_queueing", "_report_reply", "_slow")

    def __init__(self, loop: ServerLoop, queueing: Queueing) -> None:
        self._loop: Final = loop
        self._process: Final = loop.process
        self._queueing: Final = queueing
        self._slow: SlowCallers | None = None
        self._report_reply: Callable[[], None] | None = None  # while the loop handles a pool's call of a slow node
        self._idle_waiter: Waiter | None = None  # of ``wait_for_mail``

    # --- slow nodes ---------------------------------------------------------------------------------------------------

    @property
    def is_active(self) -> bool:
        return self._slow is not None

    def mark_slow(self, node: Atom, gate: Gate, *, is_pool: bool, then: Callable[[], None]) -> None:
        """Take a node for slow until its gate opens, and ``then`` call back."""
        if self._slow is None:
            self._slow = SlowCallers(self._queueing.limits, self._queueing.queue.deadlines, is_pool=is_pool)
        if node not in self._slow.gates:
            self._slow.gate_closed(node, gate)
            gate.future().add_done_callback(partial(self._gate_opened, self._slow, node, then))

    def _gate_opened(self, slow: SlowCallers, node: Atom, then: Callable[[], None], _: object) -> None:
        slow.gate_opened(node, self._process.runtime.loop.time())
        then()

    async def wait_for_gates(self) -> None:
        """Wait until each connection that is full now has drained or closed."""
        if self._slow is not None:
            await self._slow.wait_for_channels()

    def stop(self) -> None:
        """Forget which nodes are slow. The deferred calls must have been removed before."""
        self._slow = None
        self._report_reply = None

    # --- deferred calls -----------------------------------------------------------------------------------------------

    @property
    def has_calls(self) -> bool:
        return self._slow is not None and bool(self._slow.lanes)

    def calls(self) -> list[Call]:
        """The oldest comes first."""
        return [] if self._slow is None else self._slow.calls()

    def must_wait(self, call: Call) -> bool:
        return self._slow is not None and self._slow.holds(call)

    def put_back_if_overtaking(self, message: Any) -> bool:
        """Return whether a message is in the mailbox again, because a deferred call must run before it."""
        return self._slow is not None and put_back_if_behind(self._loop, self._slow, message, self._queueing.has_room)

    def add(self, call: Call) -> None:
        assert self._slow is not None
        self._slow.add(call)
        if call.method not in self._queueing.limits:
            # The loop judges the deadline of such a call when it gets it back, so it must know since when it waits.
            self._loop._record_deferred(call.message)

    def remove(self, call: Call) -> None:
        assert self._slow is not None
        self._slow.discard(call)
        if self._idle_waiter is not None and not self.has_calls:
            self._idle_waiter.set_result(None)  # A message may have ended the wait already, which does no harm.

    def abandoned(self, is_awaited: Callable[[Call], bool]) -> list[Call]:
        return [] if self._slow is None else self._slow.abandoned(is_awaited)

    def next_call(self) -> Call | None:
        """The deferred call whose turn it is. A method with a lane of its own gets a turn only while it has room."""
        if self._slow is None:
            return None
        call = self._slow.next_call(self._queueing.has_room, has_mail=bool(self._process.mailbox))
        if call is not None:
            self._slow.took_turn(call)
        return call

    async def wait_for_mail(self) -> None:
        """Wait until the mailbox has a message, or no call is deferred. Only then does the server's timeout begin."""
        process = self._process
        while self.has_calls and not process.mailbox:
            self._idle_waiter = Waiter(process.runtime.loop)
            process.waiter = self._idle_waiter  # The next message ends this wait.
            try:
                await self._idle_waiter
            finally:
                process.waiter = None
                self._idle_waiter = None

    # --- running calls ------------------------------------------------------------------------------------------------

    def begin(self, call: Call, run: Run) -> None:
        times = None if self._slow is None else self._slow.times_of(call)
        if times is not None:
            times.began(run)
            self._report_reply = partial(times.replied, run)

    def end_handler(self) -> None:
        """The loop has handled its message. Report the reply, if that was a call, and forget what is over."""
        if self._slow is None:
            return
        if self._report_reply is not None:
            self._report_reply()
            self._report_reply = None
        # A node is idle when it isn't slow, and no call of it waits or runs. The mailbox may have further ones.
        if not self._process.mailbox:
            self._slow.forget_idle_nodes()
        if self._slow.is_idle:
            self._slow = None

    def end_with(self, task: asyncio.Task[Any], then: Callable[[], None]) -> None:
        """The call that has just begun replies when ``task`` ends."""
        if self._report_reply is not None:
            task.add_done_callback(partial(_task_replied, self._report_reply, then))
            self._report_reply = None


def _task_replied(report_reply: Callable[[], None], then: Callable[[], None], task: asyncio.Task[Any]) -> None:
    report_reply()
    then()
