"""A process: a pid, a mailbox, its links and monitors, and the asyncio task that runs it.

``Process`` is the runtime's own record. Users hold pids. A node may have many thousands of idle processes, so the
record is small: it has slots, and it creates its dictionaries on first use. The record is also the coroutine of its
task, see ``steps.py``.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, cast

from barrel_p2p._native import StepRunner, Waiter
from barrel_p2p.errors import EncodeError
from barrel_p2p.process.burst import Burst, OnDrop
from barrel_p2p.process.isolation import CopyingWaiter, Isolation
from barrel_p2p.process.subject import Subject, fields_of
from barrel_p2p.support.futures import set_result
from barrel_p2p.support.shown import printable
from barrel_p2p.term.size import weigh
from barrel_p2p.term.types import Atom, ImproperList, Pid, Reference

if TYPE_CHECKING:
    from barrel_p2p.metrics.meter import Meter
    from barrel_p2p.process.runtime import Block, Runtime
    from barrel_p2p.process.signals import Monitor
    from barrel_p2p.process.steps import Steps
    from barrel_p2p.process.timers import Timer

logger = logging.getLogger("barrel_p2p.process")

RUNNING: Final = 0
EXITING: Final = 1  # the exit reason is fixed, and the coroutine is unwinding
DEAD: Final = 2

#: Messages that a process may receive before it yields to the others, like Erlang's reductions. The number is not
#: measured.
REDUCTIONS: Final = 500
#: Seconds after which it yields in any case. Otherwise a backlog of blocking jobs would add up to one long pause.
SLICE_S: Final = 0.1

#: Bytes of other nodes' messages that fill a mailbox with a bound. Its backlog may take as much again. Not measured.
MAX_BYTES: Final = 64 << 20
#: Bytes that a message in the backlog takes beside its content, such as the monitor of a call. Not measured.
OVERHEAD: Final = 256
#: Seconds without progress after which an overflowing entity sheds load. It is below the default timeout of a call.
STALL_S: Final = 3.0
#: Seconds that a call waits because its process has sent something to another, full mailbox. Likewise.
CALL_DELAY_S: Final = 1.0
#: Seconds between two warnings about the messages that one mailbox drops.
DROP_WARNING_S: Final = 60.0

_ALIAS: Final = (Atom("alias"),)

#: The mailbox of a process that has had no message yet. Even an empty deque takes 600 bytes.
NO_MAILBOX: Final = cast("deque[Any]", ())


@dataclass(slots=True, eq=False, repr=False)
class Process(StepRunner):
    """The state of one process. It is no ``Struct``, because it needs its base class and real slots."""

    runtime: Final[Runtime]
    pid: Final[Pid]
    mailbox: deque[Any] = NO_MAILBOX
    waiter: Waiter | None = None  # set while receive() waits for a message
    reductions: int = REDUCTIONS
    slice_end: float = 0.0  # from when receive() yields although it finds a message; 0 before its first use
    wakes: int = 0  # how often receive() had to wait: the observer's measure of activity
    taken: int = 0  # counts removed messages, so that a waiting selective receive can correct its position
    held: int = 0  # calls that a server has taken from its mailbox, and that wait for their turn
    bounded: bool = False  # whether it is a ``BoundedProcess``; each ``send`` asks
    attention: bool = False  # suspended or exiting, so the next step takes the slow path in ``Steps``
    status: int = RUNNING
    exit_reason: Any = None
    #: Why an exit signal or a supervisor ended it: a linked process, the sender of the signal, or a text.
    ended_by: Process | Pid | str | None = None
    trap_exit: bool = False
    task: asyncio.Task[Any] | None = None
    coro: Any = None  # None in a ``Block``, which runs in the user's own task
    has_begun: bool = False
    isolation: Isolation | None = None  # only an entity has it
    steps: Steps | Block | None = None  # interrupts the process; see ``Signals.steps_of``
    handler: Callable[..., Any] | None = None  # the latest callback of a server, or the main of a program
    links: dict[Pid, None] | None = None
    monitors: dict[bytes, Monitor] | None = None  # those that this process has set
    monitored_by: dict[Monitor, None] | None = None
    aliases: dict[bytes, bool] | None = None  # true: the first message deactivates the alias
    timers: dict[Timer, None] | None = None  # those that will send to this process, and so end with it
    gates: dict[Gate, None] | None = None
    name: Atom | None = None
    group_leader: Pid | None = None
    label: Any = None
    meter: Meter | None = None  # counts the requests of a server that offers a service

    #: Whether senders have to wait. Only a bounded mailbox can be full.
    full = False
    #: Callbacks for the moment when a full mailbox has room again. Only a bounded process takes any.
    on_room = cast("Sequence[Callable[[], None]]", ())
    #: The value of ``reductions`` after each wait.
    budget = REDUCTIONS

    # The task takes the process for its coroutine. Debuggers and the task's repr read these attributes.
    __name__ = property(lambda self: self.coro.__name__)
    cr_await = property(lambda self: self.coro.cr_await)
    cr_code = property(lambda self: self.coro.cr_code)
    cr_frame = property(lambda self: self.coro.cr_frame)
    cr_origin = property(lambda self: self.coro.cr_origin)
    cr_running = property(lambda self: self.coro.cr_running)
    cr_state = property(lambda self: self.coro.cr_state)  # since Python 3.15
    cr_suspended = property(lambda self: self.coro.cr_suspended)

    def put(self, message: Any, source: Atom | None = None) -> Gate | None:
        """Append a message and wake the process. The result is the gate to suspend the sender on, if any.

        ``source`` is the node that sent it, if it is another one.
        """
        # Twin in Rust: `put` in rust/src/py/fast/processes.rs. Change both.
        if self.mailbox is NO_MAILBOX:
            self.mailbox = deque((message,))
        else:
            self.mailbox.append(message)
        waiter = self.waiter
        if waiter is not None:
            self.waiter = None
            waiter.set_result(None)
        return None

    def put_signal(self, message: Any) -> None:
        """Append the message of a signal (EXIT, DOWN). Signals ignore the bound of the mailbox."""
        Process.put(self, message)

    def put_first(self, message: Any) -> None:
        """Make a message the next one. It ignores the bound of the mailbox."""
        Process.put(self, message)
        self.mailbox.rotate(1)

    @property
    def queued(self) -> int:
        """The length of the mailbox, as its bound and the metrics count it."""
        return len(self.mailbox) + self.held

    def hold(self, call: Any) -> bool:
        """Count a call that has left the mailbox as waiting, until ``end_hold``. False: the bound turns it away."""
        self.held += 1
        return True

    def end_hold(self, call: Any) -> None:
        self.held -= 1

    def discard(self, match: Callable[[Any], bool]) -> None:
        """Remove the first message that matches, if there is one."""
        for position, message in enumerate(self.mailbox):
            if match(message):
                del self.mailbox[position]
                self.taken += 1
                return

    def release_senders(self) -> None:
        """Let waiting senders go on if the mailbox has room again."""

    def begin_selective_receive(self) -> None:
        """The process waits for a certain message, so its mailbox may grow past its bound."""

    def end_selective_receive(self) -> None:
        """The bound of the mailbox holds again."""

    def end_slice(self) -> None:
        """Use up the reductions, unless this is the first ``receive``."""
        if self.slice_end:
            self.reductions = -REDUCTIONS
        self.slice_end = self.runtime.now() + SLICE_S

    def should_yield(self) -> bool:
        """Whether the process must yield now that ``reductions`` is used up."""
        return True

    # --- suspension -------------------------------------------------------------------------------------------------

    def suspend(self, gate: Gate) -> None:
        """Hold this process at its next await point until ``gate`` opens.

        Nothing happens if the owner of the gate waits for this process, directly or through others. Both would wait for
        ever.
        """
        if self.status != RUNNING or (gate.owner is not None and self in _awaited_by(gate.owner)):
            return
        gate.hold(self)
        if self.gates is None:
            self.gates = {}
        is_new = gate not in self.gates
        self.gates[gate] = None
        self.attention = True
        self.reductions = 0  # makes even a receive() that finds a message take the slow path
        if self.bounded and is_new:  # else nobody can wait for this process
            self.probe([])

    def probe(self, path: list[Pid]) -> None:
        """Look for a cycle of suspended senders that spans nodes, and break it (edge chasing, by Chandy and Misra).

        ``path`` has the processes at which the probe has entered earlier nodes. The first one has started the probe.
        """
        for process in list(_awaited_by(self)):
            for gate in list(process.gates or ()):
                if path and process.pid == path[0]:
                    if gate.owner is not None or gate.send_probe is not None:
                        gate.open()
                elif gate.send_probe is not None and self.pid not in path:
                    gate.send_probe([*path, self.pid])

    def released(self, gate: Gate) -> None:
        """``gate`` has opened. Only the gate calls this."""
        if self.gates:
            self.gates.pop(gate, None)

    def leave_gates(self) -> None:
        """Stop waiting for gates, because the process exits."""
        if self.gates:
            for gate in self.gates:
                gate.forget(self)
            self.gates = None

    async def wait_for_gates(self) -> None:
        """Wait until no gate holds this process."""
        while self.gates:
            await next(iter(self.gates)).future()

    async def pass_gates(self, timeout: float | None = None) -> float | None:
        """Wait for the gates before a call, and return the rest of its timeout. Raise TimeoutError if none is left.

        One stuck receiver must not block the calls of all tasks to all others, nor use up their time.
        """
        loop = self.runtime.loop
        while self.gates:
            gate, began = next(iter(self.gates)), loop.time()
            if gate.blocks_calls:
                async with asyncio.timeout(timeout):
                    await gate.future()
                timeout = None if timeout is None else max(0.0, timeout - (loop.time() - began))
                continue
            timer = loop.call_later(CALL_DELAY_S, self._open_for_call)
            try:
                await gate.future()
            finally:
                timer.cancel()
        return timeout

    def _open_for_call(self) -> None:
        for gate in list(self.gates or ()):
            if not gate.blocks_calls:
                gate.open()

    @property
    def title(self) -> str:
        """The name and the class, or the pid if it has neither."""
        if self.name and self.label:
            return f"{self.name} ({self.label})"
        return str(self.name or self.label or self.pid)

    def __repr__(self) -> str:
        name = f" {printable(self.name)}" if self.name else f" {self.label}" if isinstance(self.label, Subject) else ""
        return f"<Process {self.pid}{name}{('', ' exiting', ' dead')[self.status]}>"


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
        """``on_drop`` is called if ``drop`` discards the message, now or after the next turns of the process."""
        size = 0
        if source is not None:
            size = _weight(message)
            if self.admit is not None:
                message = self.admit(source, message)
                if message is None:
                    return None
        if self.waiter is not None:
            self._is_runnable = True
        if len(self.mailbox) + self.held >= self.limit and not self.selective and self.when_full != "wait":
            if self._burst is None and self._is_runnable:
                self._burst = Burst()
                self.runtime.loop.call_soon(self._check_burst, self._burst)
            if self._burst is None or self._burst.bytes >= MAX_BYTES:
                self._turn_away(message, on_drop)
                return None
            self._burst.add(message, OVERHEAD + (size or _weight(message)), on_drop)
        is_call = source is None and is_awaited_call(self.runtime, message)
        if self.full and (is_call or source is not None):
            if self.shed is not None and self._is_shedding and self._backlog_bytes >= MAX_BYTES:
                self.shed(message)
                return None if is_call else self.gate
            self._add_to_backlog(OVERHEAD + (size or _weight(message)))
        self.foreign_bytes += size
        Process.put(self, message)
        if self.shed is not None and self._stall_timer is None and self.overflows:
            self._stall_timer = self.runtime.loop.call_later(STALL_S, self._check_stall, self.taken)
        if is_call:
            return self._overflow_gate if self.overflows else None
        return self.gate if self.full else None

    def hold(self, call: Any) -> bool:
        if self.held >= self.limit and self.when_full != "wait":  # It has got in as a part of a burst.
            self._turn_away(call, None)
            return False
        self._held_bytes += self._foreign_weight(call)
        self.foreign_bytes = max(self.foreign_bytes, self._held_bytes)
        return super().hold(call)

    def end_hold(self, call: Any) -> None:
        self._held_bytes -= self._foreign_weight(call)
        super().end_hold(call)

    def _foreign_weight(self, call: Any) -> int:
        _, (caller, _), _ = call
        return 0 if caller.node == self.pid.node else _weight(call)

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

    def _add_to_backlog(self, size: int) -> None:
        if self._backlog is None:
            self._backlog = deque()
        self._backlog.append(size)
        self._backlog_bytes += size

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


def alias_in(tag: Any) -> Reference | None:
    """The alias in the tag of a call. OTP knows the forms ``[alias|Ref]`` and ``[[alias|Ref]|...]``."""
    if type(tag) is ImproperList and type(tag.elements[0]) is ImproperList:
        tag = tag.elements[0]
    elif type(tag) is list and tag:
        tag = tag[0]
    if type(tag) is ImproperList and type(tag.tail) is Reference and tag.elements == _ALIAS:
        return tag.tail
    return None


def is_awaited_call(runtime: Runtime, message: Any) -> bool:
    """Whether a message is the request of a ``call`` of this node. Nobody may wait for that of ``send_request``."""
    is_call = isinstance(message, tuple) and len(message) == 3 and type(message[1]) is tuple and len(message[1]) == 2
    alias = alias_in(message[1][1]) if is_call else None
    waiter = None if alias is None else runtime.aliases.get(alias._etf)
    return isinstance(waiter.waiter if type(waiter) is CopyingWaiter else waiter, Waiter)


def _weight(message: Any) -> int:
    with suppress(EncodeError):  # a local message may hold anything, and another a fun that no node reads any more
        return weigh(message)
    return 0


def check_bound(limit: int, when_full: str) -> None:
    """Raise ValueError unless these describe the bound of a mailbox."""
    if not isinstance(limit, int) or limit < 1:
        raise ValueError(f"max_mailbox must be a whole number of messages above 0, not {limit!r}")
    if when_full not in ("wait", "drop", "exit"):
        raise ValueError(f"when_full must be 'wait', 'drop' or 'exit', not {when_full!r}")


class Gate:
    """Makes senders wait, although ``send`` itself never waits.

    A busy channel or a full mailbox has a gate. ``Process.suspend(gate)`` closes the gate and holds a process that has
    sent there. The process runs on to its next await point. It resumes there when all gates that hold it are open.
    Erlang suspends a process that sends to a busy port in the same way.

    Attributes:
        owner: The process of this node whose mailbox the gate guards, or None.
        send_probe: Sends a probe to the process of another node whose mailbox the gate guards, see ``Process.probe``.
        blocks_calls: If false, a call of a held process opens the gate after ``CALL_DELAY_S``. The next message to the
            full mailbox closes it again.
    """

    __slots__ = ("_futures", "_held", "blocks_calls", "closed", "owner", "send_probe")

    def __init__(self, owner: Process | None = None) -> None:
        self.closed = False
        self.owner = owner
        self.send_probe: Callable[[list[Pid]], None] | None = None
        self.blocks_calls = True
        self._held: dict[Process, None] = {}
        self._futures: dict[asyncio.Future[None], None] = {}

    def hold(self, process: Process) -> None:
        """Close the gate and hold ``process``. Only ``Process.suspend`` calls this."""
        self.closed = True
        self._held[process] = None

    def forget(self, process: Process) -> None:
        """Stop holding a process, without a word to it."""
        self._held.pop(process, None)

    def open(self) -> None:
        """Let all held processes and all waiting tasks go on."""
        self.closed = False
        held, self._held = self._held, {}
        for process in held:
            process.released(self)
        futures, self._futures = self._futures, {}
        for future in futures:
            set_result(future, None)

    def future(self) -> asyncio.Future[None]:
        """A future that is done once the gate opens. Each waiter needs its own."""
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if self.closed:
            self._futures[future] = None
            future.add_done_callback(lambda done: self._futures.pop(done, None))  # Its waiter may time out.
        else:
            future.set_result(None)
        return future

    def __repr__(self) -> str:
        return f"<Gate {'closed' if self.closed else 'open'}, holds {len(self._held)}>"


def _awaited_by(process: Process) -> Iterator[Process]:
    """Yield ``process``, and the processes of this node that it waits for through the gates of full mailboxes."""
    seen: dict[Process, None] = {}
    queue = [process]
    while queue:
        one = queue.pop()
        if one not in seen:
            seen[one] = None
            yield one
            queue += [gate.owner for gate in one.gates or () if gate.owner is not None]
