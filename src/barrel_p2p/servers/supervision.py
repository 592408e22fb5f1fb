"""What both kinds of supervisors do with their children: start them, count their restarts, and end them."""

from __future__ import annotations

import asyncio
import logging
import weakref
from collections import deque
from collections.abc import Iterable
from functools import partial
from math import inf
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.errors import CallError, ConfigError, Exit, StartError
from barrel_p2p.metrics.meter import MAX_NAMES
from barrel_p2p.metrics.telemetry import OTHER
from barrel_p2p.process.api import exit, process_flag, unlink
from barrel_p2p.process.call import GEN_CAST, call, find_server, is_in_vain
from barrel_p2p.process.current import current_process
from barrel_p2p.process.lineage import Lineage, inherited_lineage, nearest_lineage
from barrel_p2p.process.process import Process
from barrel_p2p.process.reasons import KILL, SHUTDOWN, is_orderly, is_word, user_traceback
from barrel_p2p.process.requests import send_request
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.signals import Monitor, NameOnNode
from barrel_p2p.process.system import sendable
from barrel_p2p.process.timers import send_after
from barrel_p2p.servers.child import Child, ChildSpec
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.futures import set_result
from barrel_p2p.support.reason_text import ReasonText, message_text, reason_text
from barrel_p2p.support.shown import Shown
from barrel_p2p.term.types import Atom, Pid

logger = logging.getLogger("barrel_p2p.process")

OK: Final = Atom("ok")
ERROR: Final = Atom("error")
UNDEFINED: Final = Atom("undefined")
TRY_AGAIN: Final = Atom("try_again_restart")
PAUSE_OVER: Final = Atom("pause_over")
FIRST_PAUSE_S: Final = 0.1  # A crash without an outage costs hardly more than without ``max_backoff``.


class _Ending(Struct):
    """A child that has been told to end. It is killed at ``deadline``."""

    spec: ChildSpec
    pid: Pid
    deadline: float
    monitor: Monitor
    reason: asyncio.Future[Any]


class Supervision:
    """The rules of one supervisor. Its methods run in the supervisor's process.

    Raises:
        ConfigError: ``intensity`` or ``period`` makes no sense.
    """

    def __init__(self, title: str, intensity: int, period: float) -> None:
        if intensity < 0 or period <= 0:
            raise ConfigError("intensity must not be negative, and period must be positive seconds")
        self.title = title
        self._intensity = intensity
        self._period = period
        self._restarts: deque[float] = deque()

    @property
    def _process(self) -> Process:
        return current_process()

    def begin(self) -> None:
        process_flag("trap_exit", True)
        self._add_to_metric(0)  # Prometheus sees no increase in a series that begins with 1

    def status(self) -> list[Any]:
        return [(Atom("supervisor"), [(list(b"Callback"), Atom(self.title))])]  # for supervisor:get_callback_module

    def reply_for(self, caller: Pid, answer: Any) -> Any:
        return answer if caller.node == self._process.runtime.name else sendable(answer)

    def report_unexpected(self, message: Any) -> None:
        logger.error("supervisor %s got an unexpected message: %s", self._process, message_text(message))

    # --- starts and restarts ------------------------------------------------------------------------------------------

    def new_child(self, spec: ChildSpec, *, has_unique_id: bool) -> Child:
        """Make a child. Its lineage identifies it by its id, or else by its local name, or else by its whole spec."""
        process = self._process
        name_or_spec = spec.name if isinstance(spec.name, str) else spec  # The instances of a pool share their name.
        identity = (process.name, self.title, spec.id if has_unique_id else name_or_spec)
        job = name_or_spec if spec.restart == "temporary" else None
        lineage = Lineage(process.runtime, process.pid, nearest_lineage(), identity, job)
        return Child(spec, lineage)

    async def start(self, child: Child) -> None:
        """Start one child, or raise ``StartError``. If its ``init`` returns ``IGNORE``, it stays without a process."""
        child.pid = None
        child.end_pause()
        runtime = self._process.runtime
        runtime.starting_supervisors.add(self._process.pid)
        token = inherited_lineage.set(weakref.ref(child.lineage))
        try:
            child.pid = await child.spec.launch()
        except StartError as error:
            if not is_word(error.reason, "ignore"):
                raise
        finally:
            inherited_lineage.reset(token)
            runtime.starting_supervisors.discard(self._process.pid)
        child.restarting = False
        child.started_at = runtime.loop.time()
        if child.pid is not None and runtime.find(child.pid) is not None:
            runtime.supervisors[child.pid] = self._process

    def report_exit(self, child: Child, reason: Any) -> None:
        if is_orderly(reason):
            return
        process = self._process
        # A warning is enough, because the child has logged its crash.
        logger.warning("supervisor %s: child %r ended: %s", process, child.spec.id, ReasonText(reason))
        if child.wants_restart(reason):  # An exit signal ends a child without any report of its own.
            detail = f"its child {Shown(child.spec.id)} has ended: {reason_text(reason)}"
            process.runtime.incidents.add("restarting", process.title, detail)

    def count_restart(self, child: Child) -> None:
        """End the supervisor after too many restarts in too short a time. Its own supervisor decides what is next."""
        if child.spec.max_backoff is None:
            self._check_intensity(child)
        self._add_to_metric(1)

    def _check_intensity(self, child: Child) -> None:
        now = self._process.runtime.loop.time()
        self._restarts.append(now)
        while self._restarts[0] < now - self._period:
            self._restarts.popleft()
        if len(self._restarts) > self._intensity:
            text = (
                "supervisor %s gives up: more than %d restarts in %g s. If the child %r should outlast an outage, set "
                "max_backoff in its ChildSpec"
            )
            logger.error(text, self._process, self._intensity, self._period, child.spec.id)
            self._process.ended_by = f"its child {child.spec.id!r} crashed too often"
            raise Exit(SHUTDOWN)

    def begin_pause(self, child: Child, key: Any) -> bool:
        """Put off the restart of a child until the cast ``(PAUSE_OVER, key)``. False: it has no ``max_backoff``."""
        longest = child.spec.max_backoff
        if longest is None:
            return False
        process = self._process
        child.end_pause()
        child.end_run(process.runtime.loop.time())
        child.restarting = True
        child.last_pause = Backoff(FIRST_PAUSE_S, longest).after(child.last_pause)
        child.pause = send_after(child.last_pause, process.pid, (GEN_CAST, (PAUSE_OVER, key)))
        return True

    def retry_later(self, child: Child, key: Any, error: StartError) -> None:
        """A restart has failed. The cast ``(TRY_AGAIN, key)`` follows the requests that wait."""
        self.report_failed_restart(child, error)
        child.restarting = True
        self._process.put_signal((GEN_CAST, (TRY_AGAIN, key)))

    def report_failed_restart(self, child: Child, error: StartError) -> None:
        text = "supervisor %s: child %r could not be restarted: %s"
        process = self._process
        trace = None if error.__cause__ is None else user_traceback(error.__cause__)
        logger.error(text, process, child.spec.id, ReasonText(error.reason), exc_info=trace)
        detail = f"its child {Shown(child.spec.id)} can't start: {reason_text(error.reason)}"
        process.runtime.incidents.add("restarting", process.title, detail, lasts_s=child.spec.max_backoff or 0)

    def _add_to_metric(self, restarts: int) -> None:
        counts = self._process.runtime.restarts
        label = str(self._process.name or self.title)
        if label not in counts and len(counts) >= MAX_NAMES:
            label = OTHER
        counts[label] = counts.get(label, 0) + restarts

    # --- ends ---------------------------------------------------------------------------------------------------------

    async def end(self, children: Iterable[Child]) -> None:
        """End children together, each by the rule of its ``shutdown``, and wait until their processes are gone."""
        runtime = self._process.runtime
        endings = [self._signal(child.spec, child.pid) for child in children if child.pid is not None]
        cleanups = {(ending.pid, self._process.pid) for ending in endings}
        runtime.awaited_cleanups.update(cleanups)
        try:
            for ending in sorted(endings, key=lambda ending: ending.deadline):
                if ending.deadline < inf and not ending.reason.done():
                    await asyncio.wait([ending.reason], timeout=ending.deadline - runtime.loop.time())
                    if not ending.reason.done():
                        exit(ending.pid, KILL)
                        runtime.awaited_cleanups.discard((ending.pid, self._process.pid))
            for ending in endings:
                self._report_shutdown(ending.spec, await ending.reason)
        finally:
            runtime.awaited_cleanups.difference_update(cleanups)
            for ending in endings:
                runtime.end_monitor(ending.monitor)

    def _signal(self, spec: ChildSpec, pid: Pid) -> _Ending:
        """The exit reason bypasses the mailbox, where each of many children would cost a search."""
        runtime = self._process.runtime
        reason: asyncio.Future[Any] = runtime.loop.create_future()
        monitor = runtime.monitor(self._process.pid, partial(set_result, reason), pid, runtime.reference())
        unlink(pid)
        exit(pid, KILL if spec.shutdown == "brutal_kill" else SHUTDOWN)
        seconds = spec.shutdown if isinstance(spec.shutdown, (int, float)) and spec.shutdown < inf else None
        runtime.allow_cleanup(pid, seconds)
        deadline = inf if seconds is None else runtime.loop.time() + seconds
        return _Ending(spec, pid, deadline, monitor, reason)

    def _report_shutdown(self, spec: ChildSpec, reason: Any) -> None:
        expected = ("killed",) if spec.shutdown == "brutal_kill" else ("shutdown", "normal", "noproc")
        if not is_orderly(reason) and reason not in expected:
            text = "supervisor %s: child %r ended with %s during its shutdown"
            logger.error(text, self._process, spec.id, ReasonText(reason))


async def ask_to_terminate(supervisor: Any, child: Any) -> None:
    """A cleanup that the supervisor waits for can't wait for the answer. So it only leaves its request."""
    request = (Atom("terminate_child"), child)
    caller = current_process()
    pid = _find_without_waiting(supervisor, caller.runtime)
    if pid is not None and is_in_vain(caller, pid):
        send_request(pid, request).abandon()
    else:
        require_ok(await call(supervisor, request, None))


def _find_without_waiting(server: Any, runtime: Runtime) -> Pid | NameOnNode | None:
    try:
        return find_server(server, runtime)
    except TypeError:  # Its registry is on another node.
        return None


def started_pid(answer: Any) -> Pid:
    if answer[0] == OK:
        pid: Pid = answer[1]
        return pid
    raise StartError(answer[1], f"the child was not started: {reason_text(answer[1])}")


def require_ok(answer: Any) -> None:
    if answer != OK:
        raise CallError(answer[1], f"the supervisor refused: {reason_text(answer[1])}")


def bad_significance() -> Any:
    """The answer to a significant child if there is no ``auto_shutdown``."""
    pair = [(Atom("auto_shutdown"), Atom("never")), (Atom("significant"), True)]
    return (ERROR, (Atom("bad_combination"), pair))
