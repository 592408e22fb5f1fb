"""A process whose mailbox has a bound: backpressure, bursts and the shedding of load."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Literal

from barrel_p2p._native import Waiter
from barrel_p2p.errors import EncodeError
from barrel_p2p.process.backpressure.gates import Gate
from barrel_p2p.process.burst import Burst, OnDrop
from barrel_p2p.process.isolation import CopyingWaiter
from barrel_p2p.process.process import DEAD, REDUCTIONS, RUNNING, Process, alias_in
from barrel_p2p.process.subject import fields_of
from barrel_p2p.support.shown import printable
from barrel_p2p.term.size import weigh
from barrel_p2p.term.types import Atom, Pid

if TYPE_CHECKING:
    from barrel_p2p.process.runtime import Runtime

logger = logging.getLogger("barrel_p2p.process")

#: Bytes of other nodes' messages that fill a mailbox with a bound. Its backlog may take as much again.
MAX_BYTES: Final = 64 << 20
#: Bytes that a message in the backlog takes beside its content, such as the monitor of a call.
OVERHEAD: Final = 256
#: Seconds without progress after which an overflowing entity sheds load. It is below the default timeout of a call.
STALL_S: Final = 3.0
#: Seconds between two warnings about the messages that one mailbox drops.
DROP_WARNING_S: Final = 60.0

WhenFull = Literal["wait", "drop", "exit"]


class BoundedProcess(Process):
    """A process whose mailbox has a bound.

    ``when_full`` decides about a message past the bound. ``wait`` accepts it and suspends the sender until half of the
    mailbox is free. ``drop`` discards it. ``exit`` ends the process with reason ``mailbox_full``. Signals ignore the
    bound. So do all messages during a selective receive: the next one may be the one that the process waits for.

    With ``drop`` and ``exit``, a process that only waits for its turn on the event loop is not behind. So a *burst*
    gets in past the bound, up to ``MAX_BYTES``. The policy applies to what is left of it when the process waits for
    anything else.

    With ``wait``, the mailbox is also full when messages of other nodes take ``MAX_BYTES`` in it.

    A caller isn't suspended, because it waits for its answer anyway. Senders on other nodes are suspended late, or not
    at all. These messages are the *backlog* of a full mailbox, which *overflows* at ``MAX_BYTES``. Only then are
    callers suspended and channels paused. A paused channel may hold the very answer that the process waits for. So a
    process with ``shed`` that takes no message for ``STALL_S`` lets them go on, and sheds what exceeds the backlog.

    Attributes:
        shed: Gets each message that is turned away. Only entities have it.
        on_overflow_end: Callbacks for the moment when ``overflows`` becomes false.
        gate: Suspends the senders while the mailbox is full.
        selective: The number of selective receives under way. A call of this process counts as one.
        admit: Gets each message of another node, with the name of that node, and returns what goes into the mailbox.
            None drops the message. The node's own services use it.
    """

    __slots__ = (
        "_backlog",
        "_backlog_bytes",
        "_burst",
        "_dropped",
        "_held_bytes",
        "_is_runnable",
        "_is_shedding",
        "_next_warning",
        "_overflow_gate",
        "_stall_timer",
        "admit",
        "foreign_bytes",
        "gate",
        "limit",
        "on_overflow_end",
        "on_room",
        "selective",
        "shed",
        "when_full",
    )

    budget = 0  # makes every receive() take the slow path, which calls release_senders()

    def __init__(self, runtime: Runtime, pid: Pid, limit: int, when_full: str) -> None:
        super().__init__(runtime, pid)
        self.bounded = True
        check_bound(limit, when_full)
        self.limit: Final = limit
        self.when_full: Final = when_full
        self.gate: Final = Gate(self)
        self.on_room: list[Callable[[], None]] = []
        self.selective = 0
        self.admit: Callable[[Atom, Any], Any] | None = None
        self.foreign_bytes = 0  # of messages of other nodes since the mailbox was last empty
        self.reductions = self.budget
        self.shed: Callable[[Any], None] | None = None
        self.on_overflow_end: list[Callable[[], None]] = []
        self._overflow_gate: Final = Gate(self)
        self._backlog: deque[int] | None = None  # the sizes of its messages, oldest first
        self._backlog_bytes = 0
        self._held_bytes = 0  # of the held calls of other nodes
        self._is_shedding = False
        self._stall_timer: asyncio.TimerHandle | None = None
        self._is_runnable = False  # it takes a message as soon as it gets its turn
        self._burst: Burst | None = None
        self._dropped = 0
        self._next_warning = 0.0

    @property
    def full(self) -> bool:  # type: ignore[override]
        return (
            (len(self.mailbox) + self.held >= self.limit or self.foreign_bytes >= MAX_BYTES)
            and not self.selective
            and self.when_full == "wait"
            and self.status == RUNNING
        )

    @property
    def overflows(self) -> bool:
        """Whether callers and whole channels have to wait."""
        return self._backlog_bytes >= MAX_BYTES and not self._is_shedding and self.full

    def put(self, message: Any, source: Atom | None = None, on_drop: OnDrop | None = None) -> Gate | None:
        """Return the gate that suspends the sender, if any. ``on_drop`` hears if the message is dropped, even later."""
        size = 0
        if source is not None:
            size = weight_of(message)
            if self.admit is not None:
                message = self.admit(source, message)
                if message is None:
                    return None
        if self.waiter is not None:
            self._is_runnable = True
        is_past_bound = len(self.mailbox) + self.held >= self.limit and not self.selective and self.when_full != "wait"
        if is_past_bound and not self._joins_burst(message, size, on_drop):
            self._turn_away(message, on_drop)
            return None
        is_call = source is None and is_awaited_call(self.runtime, message)
        if self.full and (is_call or source is not None) and not self._joins_backlog(message, size):
            return None if is_call else self.gate
        self.foreign_bytes += size
        Process.put(self, message)
        if self.shed is not None and self._stall_timer is None and self.overflows:
            self._stall_timer = self.runtime.loop.call_later(STALL_S, self._check_stall, self.taken)
        if is_call:
            return self._overflow_gate if self.overflows else None
        return self.gate if self.full else None

    def _joins_burst(self, message: Any, size: int, on_drop: OnDrop | None) -> bool:
        """Let a message in past the bound, if the process only waits for its turn."""
        if self._burst is None and self._is_runnable:
            self._burst = Burst()
            self.runtime.loop.call_soon(self._check_burst, self._burst)
        if self._burst is None or self._burst.bytes >= MAX_BYTES:
            return False
        self._burst.add(message, OVERHEAD + (size or weight_of(message)), on_drop)
        return True

    def _joins_backlog(self, message: Any, size: int) -> bool:
        """Count a message whose sender isn't suspended in time. False: it was shed instead."""
        if self.shed is not None and self._is_shedding and self._backlog_bytes >= MAX_BYTES:
            self.shed(message)
            return False
        if self._backlog is None:
            self._backlog = deque()
        size = OVERHEAD + (size or weight_of(message))
        self._backlog.append(size)
        self._backlog_bytes += size
        return True

    def count_waiting(self, call: Any) -> bool:
        if self.held >= self.limit and self.when_full != "wait":  # It has got in as a part of a burst.
            self._turn_away(call, None)
            return False
        self._held_bytes += self._foreign_weight(call)
        self.foreign_bytes = max(self.foreign_bytes, self._held_bytes)
        return super().count_waiting(call)

    def end_waiting(self, call: Any) -> None:
        self._held_bytes -= self._foreign_weight(call)
        super().end_waiting(call)

    def _foreign_weight(self, call: Any) -> int:
        _, (caller, _), _ = call
        return 0 if caller.node == self.pid.node else weight_of(call)

    def _check_burst(self, burst: Burst) -> None:
        """Apply the policy to the rest of a burst. The process has had a turn since the last check."""
        burst.keep_newest(self.queued - self.limit)
        if not burst.bytes or self.selective or self.status != RUNNING:
            self._burst = None
        elif self._is_runnable:
            self._is_runnable = False  # it has to use up another turn
            self.runtime.loop.call_soon(self._check_burst, burst)
        else:
            self._burst = None
            for message, on_drop in burst.remove_from(self.mailbox, self.limit - self.held):
                self._turn_away(message, on_drop)

    def _turn_away(self, message: Any, on_drop: OnDrop | None) -> None:
        if self.when_full == "exit":
            if self.status == RUNNING:
                self.runtime.terminate(self, Atom("mailbox_full"))
            return
        self._dropped += 1
        if (now := self.runtime.loop.time()) >= self._next_warning:
            self._next_warning = now + DROP_WARNING_S
            text = "%s doesn't keep up, so its full mailbox drops messages (max_mailbox=%d, %d dropped so far)"
            logger.warning(text, printable(self.title), self.limit, self._dropped, extra=fields_of(self.label))
        if on_drop is not None:
            on_drop()
        if self.shed is not None:
            self.shed(message)

    def _check_stall(self, taken: int) -> None:
        self._stall_timer = None
        if not self.overflows:
            return
        if self.taken == taken:
            self._is_shedding = True
            self._end_overflow()
        else:
            self._stall_timer = self.runtime.loop.call_later(STALL_S, self._check_stall, self.taken)

    def _trim_backlog(self, backlog: deque[int], keep: int) -> None:
        """The backlog has the newest messages, so the process takes them last."""
        while len(backlog) > keep:
            self._backlog_bytes -= backlog.popleft()
        if self._backlog_bytes <= MAX_BYTES // 2:
            self._is_shedding = False
        if not self.overflows:
            self._end_overflow()

    def _end_overflow(self) -> None:
        if self._stall_timer is not None:
            self._stall_timer.cancel()
            self._stall_timer = None
        if self._overflow_gate.closed:
            self._overflow_gate.open()
        while self.on_overflow_end:
            self.on_overflow_end.pop()()

    def begin_selective_receive(self) -> None:
        self.selective += 1
        self.release_senders()

    def end_selective_receive(self) -> None:
        self.selective -= 1

    def should_yield(self) -> bool:
        self.reductions -= 1
        self._is_runnable = self.reductions <= -REDUCTIONS
        return self._is_runnable

    def release_senders(self) -> None:
        self._is_runnable = False
        if not self.mailbox:
            self.foreign_bytes = self._held_bytes
        has_room = len(self.mailbox) + self.held <= self.limit // 2 and self.foreign_bytes < MAX_BYTES
        if self._backlog:
            self._trim_backlog(self._backlog, 0 if has_room else self.queued)
        if self.selective or has_room or self.status != RUNNING:
            if self.gate.closed:
                self.gate.open()
            if self.on_room:
                hooks, self.on_room = self.on_room, []
                for hook in hooks:
                    hook()
        if self.status == DEAD:  # breaks cycles, so that the collector has no work
            self.gate.owner = self._overflow_gate.owner = None


def is_awaited_call(runtime: Runtime, message: Any) -> bool:
    """Whether a message is the request of a ``call`` of this node. Nobody may wait for that of ``send_request``."""
    is_call = isinstance(message, tuple) and len(message) == 3 and type(message[1]) is tuple and len(message[1]) == 2
    alias = alias_in(message[1][1]) if is_call else None
    waiter = None if alias is None else runtime.aliases.get(alias._etf)
    return isinstance(waiter.waiter if type(waiter) is CopyingWaiter else waiter, Waiter)


def weight_of(message: Any) -> int:
    with suppress(EncodeError):  # a local message may hold anything, and another a fun that no node reads any more
        return weigh(message)
    return 0


def check_bound(limit: int, when_full: str) -> None:
    """Raise ValueError unless these describe the bound of a mailbox."""
    if not isinstance(limit, int) or limit < 1:
        raise ValueError(f"max_mailbox must be a whole number of messages above 0, not {limit!r}")
    if when_full not in ("wait", "drop", "exit"):
        raise ValueError(f"when_full must be 'wait', 'drop' or 'exit', not {when_full!r}")
