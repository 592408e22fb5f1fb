"""The process of an entity: a server that can be asked to finish its calls, to store its state and to end.

A deferred reply may depend on any later message. So an ending process takes all messages, until the calls are answered
that were open when it was asked to end. The calls that it has begun meanwhile must be finished too. But steady load
must not keep it from ending, so it leaves more and more calls to its successor:

1. While the first calls are open, it takes every call.
2. While those of step 1 are open, it takes no stream, and no call that has the name of an open one.
3. Then it takes only calls that can't stay open: reminders, and methods that are neither concurrent nor streams.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from inspect import isawaitable
from math import inf
from typing import Any, Final, Protocol

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.atomic.host import AtomicMethods, atomic_method, stage
from barrel_p2p.entities.atomic.replies import Replies
from barrel_p2p.entities.atomic.running import Run
from barrel_p2p.entities.atomic.wire import ACK, NOT_ATOMIC, RETRY, is_atomic
from barrel_p2p.entities.hosting import events
from barrel_p2p.entities.hosting.health import Activity, Health
from barrel_p2p.entities.hosting.timers import Left, OwnTimers
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.overload.admission import SHED, Backlog, is_awaited, is_timed, verdict_on
from barrel_p2p.entities.overload.estimator import Pool
from barrel_p2p.entities.record.lease import StateLease
from barrel_p2p.entities.record.record import Change, Record
from barrel_p2p.entities.record.schema import has_atomic_methods
from barrel_p2p.entities.reminders.migrate import REMIND
from barrel_p2p.entities.reminders.own import OwnReminders, is_reminder
from barrel_p2p.entities.routing.probes import PROBE
from barrel_p2p.errors import BarrelError, Refused, StaleEpoch
from barrel_p2p.process.api import receive
from barrel_p2p.process.call import GEN_CALL, SYSTEM, call_reference, reply_address
from barrel_p2p.process.gen_server import GenServer
from barrel_p2p.process.methods import KEYWORDS, methods_of
from barrel_p2p.process.process import NO_MAILBOX, RUNNING, BoundedProcess
from barrel_p2p.process.reasons import DOWN, EXIT, SHUTDOWN, TIMEOUT, is_orderly, is_signal, is_word, user_traceback
from barrel_p2p.process.results import NOREPLY, Marker, Stop
from barrel_p2p.process.server_loop import ServerLoop
from barrel_p2p.process.signals import Monitor
from barrel_p2p.process.steps import cancels_of, is_unwinding
from barrel_p2p.process.streamed import STREAM
from barrel_p2p.storage.contract import unavailable
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.types import Atom, ImproperList, Pid, Reference

log = logging.getLogger("barrel_p2p.entities")

WAKE: Final = Marker("WAKE")  # In the mailbox, it makes the process check whether to end.
POLL_INTERVAL_S: Final = 0.05  # An ending process checks so often whether its calls are answered.
HAND_OVER_S: Final = 10.0  # After ``drain_timeout``, ``handoff``, the last save and ``terminate`` get so long.
IDLE_CHECKS: Final = 4  # So many checks fall into one ``idle_timeout``.
MANY_TAKEN: Final = 256  # Above so many deferred calls, the answered ones are removed.


class ProcessHost(Protocol):
    """What a process needs of its host."""

    context: ServiceContext
    kind: str
    drain_timeout: float
    reminders: OwnReminders
    atomic: AtomicMethods
    health: Health
    store_load: Pool

    def tell(self, event: Any) -> None: ...
    def kill(self, entity: EntityLoop) -> None: ...
    def may_serve(self) -> bool: ...
    def is_running(self, entity: EntityLoop) -> bool: ...
    def replace(self, entity: EntityLoop) -> None: ...
    def ended(self, entity: EntityLoop, reason: Any) -> None: ...
    def started(self, entity: EntityLoop, failure: Any) -> None: ...


class _Ending(Struct):
    """A process was asked to end."""

    awaited: set[bytes]  # These calls were open when the present step began, and may still be.
    alarms: Timers
    is_idle: bool
    step: int = 1
    slow_names: frozenset[str | None] = frozenset()  # These are the names of the awaited calls.
    lingers: bool = False
    is_cut: bool = False
    is_interrupted: bool = False  # The cut has cancelled its task.
    is_orderly: bool = False  # It ends because it was asked to, and so hands its state over.


class EntityLoop(ServerLoop):
    """Runs the server of one key.

    Attributes:
        watch: The monitor of the host.
        has_run: ``init`` has returned.
        is_over: The process must not run any more, or its successor waits already.
        unread: Messages that the process has left to its successor.
        left_timers: The same for timers.
        postponed: These reminders of ``init`` wait for a due one of their name, each with its seconds and payload.
        atomic: The atomic method that runs.
        replies: The index of the replies to atomic calls.
    """

    __slots__ = (
        "_backlog",
        "_ending",
        "_has_atomic_methods",
        "_host",
        "_is_discarded",
        "_is_waiting",
        "_quiet",
        "_starts_again",
        "_taken",
        "_takes_messages",
        "activity",
        "atomic",
        "has_run",
        "is_over",
        "is_starting",
        "key",
        "lease",
        "left_timers",
        "postponed",
        "replies",
        "timers",
        "unread",
        "watch",
    )

    watch: Monitor
    timers: OwnTimers

    def __init__(self, server: GenServer, key: Key, lease: StateLease, host: ProcessHost) -> None:
        super().__init__(server, None, None)
        self._host = host
        self._backlog: Backlog | None = None
        self._taken: dict[bytes, str | None] = {}  # These calls may be open. A deferred one has its name here.
        self.postponed: dict[str, tuple[float, bytes]] = {}
        self.atomic: Run | None = None
        self.replies: Replies | None = None
        self._has_atomic_methods = has_atomic_methods(type(server))
        self._is_discarded = self._starts_again = False
        self._quiet = -1  # So many idle checks in a row have found nothing to do.
        self._is_waiting = False  # It waits for its next message, and no WAKE is under way.
        self._ending: _Ending | None = None
        self._takes_messages = False
        self.screens = True
        self.key = key
        self.activity = Activity(host.health, key)
        self.lease = lease
        self.is_starting = True
        self.has_run = False
        self.is_over = False
        self.unread: Sequence[Any] = ()
        self.left_timers: Sequence[Left] = ()

    def __call__(self, reason: Any) -> None:
        """The process has ended. Its monitor takes this object, which spares each key two objects for a callback."""
        self._host.ended(self, reason)

    def _enter(self) -> None:
        self._host.health.begin_start(self, self.activity)
        self.timers = OwnTimers(self.process)
        if isinstance(self.process, BoundedProcess):
            self.process.shed = self._shed
            self.process.gate.blocks_calls = False

    def _shed(self, message: Any) -> None:
        """Report a message that the full mailbox has turned away."""
        process = self.process
        assert isinstance(process, BoundedProcess)
        is_call = call_in(message) is not None
        is_repeated = is_call and is_atomic(message[2][2] if is_timed(message[2]) else message[2])
        if process.when_full == "drop" and not (is_repeated or (is_call and is_reminder(message[2]))):
            return  # the class asks for this loss. But a caller that would try again needs an answer
        if is_call:
            self._host.health.turned_away(self, self.key, _unwrapped(message[2]), "shed")
            why = f"the mailbox of {self.activity} is full, and the entity doesn't keep up"
            text = f"the request was not handled, because {why}: try again later"
            refusal = Refused((RETRY, why) if is_repeated else text)
            with suppress(BarrelError):  # the channel closes, which the caller learns
                process.runtime.send_here(None, reply_address(*message[1]), (message[1][1], refusal))
        else:
            self._host.health.message_lost(self.key, message)

    def check_idle(self) -> bool:
        """Return whether this is the last of ``IDLE_CHECKS`` in a row without a message or an open call."""
        is_idle = self._is_waiting and not self.process.mailbox and not self._open_calls()
        self._quiet = self._quiet + 1 if is_idle else -1
        return self._quiet == IDLE_CHECKS

    def is_busy(self) -> bool:
        return not self._is_waiting or self._ending is not None or bool(self.process.mailbox)

    def _open_calls(self) -> set[bytes]:
        """The calls whose callers wait, and concurrent calls that still run although their callers have given up."""
        calls = self._awaited_calls()
        if self.methods is not None:
            calls.update(reference_of(from_) or b"" for from_ in self.methods.running.values())
        return calls

    def _awaited_calls(self) -> set[bytes]:
        """Any task may reply, so only the caller's monitor shows that a call is over."""
        if not self._taken:
            return set()
        return {monitor.ref._etf for monitor in self.process.monitored_by or () if monitor.ref._etf in self._taken}

    # --- the record ---------------------------------------------------------------------------------------------------

    @property
    def kind(self) -> str:
        return self._host.kind

    async def save(self, state: Any) -> None:
        await self.change(self.lease.saving(state))

    async def remind_after(self, name: str, seconds: float, payload: Any) -> None:
        await self._host.reminders.set(self, name, seconds, payload)

    async def cancel_reminder(self, name: str) -> None:
        await self._host.reminders.cancel(self, name)

    def change(self, change: Change) -> Awaitable[None]:
        """Store a change, or stage it while an atomic method runs."""
        return self.write(change) if self.atomic is None else stage(self.atomic, change)

    async def write(self, change: Change) -> None:
        host = self._host
        if not host.may_serve():
            raise unavailable(f"{host.context.name} has lost the quorum of {host.kind!r}, so it saves nothing")
        try:
            with host.health.saving(self.activity):
                await self.lease.write(change)
        except StaleEpoch:
            raise self._replaced() from None

    async def record(self, *, max_age_s: float = inf) -> Record:
        try:
            return await self.lease.record(max_age_s)
        except StaleEpoch:
            raise self._replaced() from None

    def _replaced(self) -> StaleEpoch:
        host = self._host
        if self._is_discarded:  # The process ends by itself. If it were killed, the caller would repeat the call.
            why = "an atomic call has failed"
        else:
            why = "another process has taken over the key" if host.is_running(self) else "its process has ended"
            host.replace(self)
        return StaleEpoch(f"entity({host.kind!r}, {self.key!r}) can't save here, because {why}")

    def discard(self) -> None:
        """The process is about to end, and neither ``handoff`` nor ``terminate`` may save what a method has left."""
        self.lease.close()
        self._is_discarded = True

    def start_again(self) -> None:
        """The process is about to end, because its memory may differ from its record. Its successor gets its timers."""
        self.discard()
        self.is_over = self._starts_again = True

    def _finish_start(self, outcome: Any) -> None:
        if self.is_starting:
            self.is_starting = False
            self.has_run = self._takes_messages = outcome is None
            if isinstance(self.process, BoundedProcess):
                self.process._is_runnable = True  # The waiting messages of this node arrive before its first receive.
            self._host.started(self, outcome)

    # --- messages -----------------------------------------------------------------------------------------------------

    def _next(self) -> Awaitable[Any]:
        ending, process = self._ending, self.process
        if ending is not None and (ending.is_cut or not self._open_calls()):
            ending.is_orderly = True
            raise Stop(SHUTDOWN)
        if not process.mailbox:
            process.mailbox = NO_MAILBOX  # most entities wait most of the time
        elif self._backlog is None:
            self._backlog = Backlog(self._host.context.now())
        if self._backlog is not None and not self._backlog.update(process, self._host.context.now()):
            self._backlog = None
        self._is_waiting = True
        return ServerLoop._next(self) if ending is None or self.suspended else self._next_while_ending()

    def _admits(self, message: Any) -> bool:
        if not (self._is_waiting and self.lease.is_valid() and self._host.may_serve()):
            return False
        self._is_waiting, self._quiet = False, -1
        if self.timers.background or self.timers.is_in_background:
            self.timers.will_handle(message)
        return True

    async def _admits_later(self, message: Any) -> bool:
        if not self._is_waiting:
            self._forget_wake(message)
            return False
        self._is_waiting, self._quiet = False, -1
        try:
            if not (is_newest := await self.lease.renew()):
                self._host.replace(self)
            if not (is_newest and self._host.may_serve()):
                await asyncio.get_running_loop().create_future()  # until the host kills the process
        except BaseException:
            self.process.mailbox = deque((message, *self.process.mailbox))  # for the successor
            raise
        self.timers.will_handle(message)
        return True

    async def _next_while_ending(self) -> Any:
        assert self._ending is not None
        self._advance(self._ending)
        self.last_timeout, self.timeout = self.timeout, None
        try:
            return await receive(self._takes_while_ending, self.last_timeout)
        except TimeoutError:
            return TIMEOUT

    def _takes_while_ending(self, message: Any) -> bool:
        assert self._ending is not None
        if call_in(message) is None:
            return True
        name = name_of(message[2])
        if self._ending.step == 1 or name == REMIND:
            return True
        method = methods_of(type(self.server)).get(name or "")
        if method is not None and not method.concurrent and not method.streams:
            return True
        return self._ending.step == 2 and name != STREAM and name not in self._ending.slow_names

    def _advance(self, ending: _Ending) -> bool:
        """Note which calls have ended. Return whether the process now takes calls that it has left before."""
        still_open, before = self._open_calls(), ending.slow_names
        ending.awaited &= still_open
        if not ending.awaited:
            ending.awaited, ending.step = still_open, ending.step + 1
        ending.slow_names = frozenset(map(self._taken.get, ending.awaited))
        return ending.step == 2 and bool(before - ending.slow_names)

    def _wake(self) -> None:
        if self._is_waiting:  # else a ``receive`` of the server could take the marker
            self._is_waiting = False
            self.process.put_signal(WAKE)  # even if the mailbox is full

    def _forget_wake(self, message: Any) -> None:
        """Leave all as it was before the wait that ``_wake`` has ended with ``message``."""
        self.timeout = self.last_timeout
        if message is not WAKE:
            mailbox = self.process.mailbox
            del mailbox[next(place for place, each in enumerate(mailbox) if each is WAKE)]
            mailbox.appendleft(message)

    def _passes_suspension(self, message: Any) -> bool:
        return message is WAKE or super()._passes_suspension(message)

    async def _callback(self, callback: str, *arguments: Any) -> Any:
        request: Any = None
        health, ref = self._host.health, None
        if callback == "handle_call":
            request, from_ = arguments
            ref = reference_of(from_)
        terms = None
        if ref is not None:
            verdict = None
            if is_timed(request):
                _, timeout, request = request
                awaited, now = is_awaited(self.process, from_, ref), self._host.context.now()
                verdict = verdict_on(ref, timeout, self._backlog, self._host.store_load, now, awaited=awaited)
            elif is_signal(request, STREAM, 3) and not is_awaited(self.process, from_, ref):
                verdict = NOREPLY
            elif is_atomic(request) and is_word(request[1], PROBE):
                return Refused(NOT_ATOMIC)
            if is_atomic(request):
                _, terms, request = request
            arguments = request, from_
            if verdict is not None:
                health.turned_away(self, self.key, request, "shed" if verdict is SHED else "dropped")
                return verdict
            self._taken[ref] = None
        if ref is not None and is_reminder(request):
            result = await self._host.reminders.handle(self, request)
        elif terms is not None and type(request) is Atom and request == ACK:
            self.timeout = self.last_timeout  # The server doesn't see this message.
            result = await self._host.atomic.acknowledge(self, terms)
        else:
            health.begin(self, self.activity, callback, request)
            try:
                if terms is not None or (self._has_atomic_methods and atomic_method(self.server, request)):
                    result = await self._host.atomic.call(self, terms, request, from_)
                else:
                    result = await ServerLoop._callback(self, callback, *arguments)
            except BaseException as raised:
                health.abort(self.activity, raised)
                raise
            health.end(self.activity, result)
        if ref is None:
            return result
        if result is NOREPLY:
            self._taken[ref] = name_of(request)
            if len(self._taken) > MANY_TAKEN:
                self._taken = {ref: self._taken[ref] for ref in self._awaited_calls()}
        elif not isinstance(result, Stop):  # that call stays open during ``terminate``, and must not be repeated
            del self._taken[ref]
        return result

    def run_method(self, request: Any, from_: Any) -> Awaitable[Any]:
        return ServerLoop._callback(self, "handle_call", request, from_)

    def has_wrong_arguments(self, request: Any, from_: Any) -> bool:
        assert self.methods is not None
        try:
            self.methods.resolve(self, request, from_)
        except Refused:
            return True
        return False

    def _runs_beside(self, task: asyncio.Task[Any]) -> None:
        self._host.health.runs_beside(self.activity, task)

    def _log(self, callback: str, about: Any, error: BaseException) -> None:
        self._host.health.crashed(self, self.activity, callback, about, error)

    def _log_stop(self, callback: str, about: Any, stop: Stop) -> None:
        if not is_orderly(stop.reason):
            self._host.health.crashed(self, self.activity, callback, about, stop)

    # --- the end ------------------------------------------------------------------------------------------------------

    def ask_to_end(self, *, is_idle: bool) -> None:
        """Let the process end as soon as it has answered its calls, or else after ``drain_timeout``."""
        if self._ending is None:
            ending = self._ending = _Ending(self._open_calls(), Timers(self._host.context), is_idle)
            ending.alarms.start("poll", POLL_INTERVAL_S, self._poll, ending)
            limit = f"its drain_timeout of {self._host.drain_timeout:g} s"
            ending.alarms.start("cut", self._host.drain_timeout, self._cut, ending, limit)
            self._wake()

    def cut_after(self, seconds: float) -> None:
        """Give a process that was asked to end less time than its ``drain_timeout``."""
        if self._ending is not None and not self._ending.is_cut:
            self._ending.alarms.start("cut", seconds, self._cut, self._ending, f"{seconds:g} s")

    def _poll(self, ending: _Ending) -> None:
        if not self._takes_messages:
            return
        ending.alarms.start("poll", POLL_INTERVAL_S, self._poll, ending)
        if self._advance(ending) or not ending.awaited:
            self._wake()
        if not ending.lingers:
            ending.lingers = True
            self._host.tell(events.Lingers(self.key))

    def _cut(self, ending: _Ending, limit: str) -> None:
        ending.is_cut = True
        ending.alarms.start("kill", HAND_OVER_S, self._kill)
        if self._takes_messages and self.process.task is not None:
            text = "%s is still busy after %s, and is interrupted. Calls that fail: %d"
            log.error(text, self.activity, limit, len(self._open_calls()), extra=self.activity.fields())
            ending.is_interrupted = self.process.task.cancel()

    def _kill(self) -> None:
        text = "%s has not ended %g s after its drain_timeout, and is killed. What it has not saved is lost"
        log.error(text, self.activity, HAND_OVER_S, extra=self.activity.fields())
        self._host.kill(self)

    def _stop_reason(self, end: BaseException) -> Any:
        self._takes_messages = False
        ending, process = self._ending, self.process
        if ending is not None and ending.is_interrupted and process.task is not None:
            process.task.uncancel()
            if not isinstance(end, Stop) and process.status == RUNNING:
                ending.is_orderly = True
                return SHUTDOWN
        return super()._stop_reason(end)

    async def _before_terminate(self) -> None:
        await super()._before_terminate()
        if self._ending is not None and self._ending.is_orderly:
            await self._hand_over()

    async def _hand_over(self) -> None:
        cancels = cancels_of(self.process)
        try:
            state = self.server.handoff()
            if isawaitable(state):
                state = await state
            if state is not NOREPLY:
                await self.save(state)
        except BaseException as error:
            if is_unwinding(error, self.process, cancels):
                raise
            text = "%s moves without what it has done since its last save: %r"
            extra = self.activity.fields() | {"method": "handoff"}
            log.error(text, self.activity, error, exc_info=user_traceback(error), extra=extra)
        self.is_over = True

    def _leave(self) -> None:
        """Give back what the process has not handled.

        Callers learn that their requests were not handled, and ask the next process.
        """
        process = self.process
        if isinstance(process, BoundedProcess):
            process.shed = None  # breaks a cycle
        waiting = dict.fromkeys(filter(None, map(call_in, process.mailbox)))
        for monitor in list(process.monitored_by or ()):
            ref = monitor.ref._etf
            if monitor is not self.watch and (ref in waiting or (self.is_over and ref not in self._taken)):
                process.runtime.turn_away(monitor)
        self._takes_messages = False
        self.unread = unread = [message for message in process.mailbox if is_for_successor(message)]
        timers = self.timers.cancel_all()
        if self._ending is not None:
            self._ending.alarms.close()
        if self._starts_again or (self._ending is not None and self.is_over):
            is_idle = self._ending is not None and self._ending.is_idle
            timers = self.timers.take_unread(unread) + timers
            self.left_timers = [each for each in timers if each.is_lasting or not (is_idle and each.may_be_background)]


def is_for_successor(message: Any) -> bool:
    """Whether a message is as good for the next process. Callers repeat their calls by themselves."""
    if message is WAKE:
        return False
    kind = message[0] if isinstance(message, tuple) and message else None
    return not (kind.__class__ is Atom and kind in (GEN_CALL, SYSTEM, DOWN, EXIT))


def call_in(message: Any) -> bytes | None:
    """The reference of the call that a message is, if it is one."""
    match message:
        case (Atom() as kind, (Pid(), _) as from_, _) if kind == GEN_CALL:
            return reference_of(from_)
    return None


def name_of(request: Any) -> str | None:
    """The method of a request, or the word that it begins with. All streams have the name ``STREAM``."""
    request = _unwrapped(request)
    if is_signal(request, KEYWORDS, 3):
        request = request[1]
    name = request[0] if isinstance(request, tuple) and request else request
    return name if isinstance(name, str) else None


def _unwrapped(request: Any) -> Any:
    if is_timed(request):
        request = request[2]
    return request[2] if is_atomic(request) else request


def reference_of(from_: Any) -> bytes | None:
    tag = from_[1]
    if type(tag) is ImproperList and type(tag.tail) is Reference and len(tag.elements) == 1:  # the usual form
        return tag.tail._etf
    ref = call_reference(from_, reply_address(*from_))
    return None if ref is None else ref._etf
