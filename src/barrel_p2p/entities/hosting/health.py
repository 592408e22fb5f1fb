"""Watches the entities of one kind on a host: their metrics, their spans, and what is wrong with them.

Each call passes ``begin`` and ``end``, so these two do as little as they can. An entity that waits costs nothing.
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from heapq import nlargest
from itertools import islice
from operator import itemgetter
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.hosting.problems import Line, Problem, Problems, What
from barrel_p2p.entities.keys import Key, log_fields, text_of
from barrel_p2p.entities.options import KindOptions
from barrel_p2p.entities.record.record import Reminder
from barrel_p2p.entities.request import read_call
from barrel_p2p.errors import CallTimeout, NodeDown, NoProc, Refused
from barrel_p2p.metrics import instruments
from barrel_p2p.metrics.telemetry import Buckets, Values
from barrel_p2p.process.reasons import is_orderly, user_traceback
from barrel_p2p.process.stacks import error_text, waits_at
from barrel_p2p.process.subject import BLOCKING_ADVICE, Subject
from barrel_p2p.process.traced import Span, is_left_by_reader
from barrel_p2p.servers.methods import Method, methods_of
from barrel_p2p.servers.results import CALLER_LEFT, Stop
from barrel_p2p.servers.server_loop import ServerLoop
from barrel_p2p.servers.stuck import StuckWatch, stack_of
from barrel_p2p.support.clock import precise_clock
from barrel_p2p.support.pace import PROCESSES_PER_PIECE, Pace
from barrel_p2p.support.reason_text import message_text, reason_text, request_text
from barrel_p2p.support.shown import printable, shown
from barrel_p2p.support.slices import batched

STUCK_S: Final = 10.0  # How long a method may block its key before it counts as stuck: twice the default timeout.
LATE_S: Final = 60.0  # The delay from which a reminder is reported as late. A failover takes less.
FEW_SUSPECTS: Final = 3  # Few reminders reach this number of crashes, so each gets its log line.
MAX_STUCK: Final = 100  # The most stuck entities that are listed, oldest first.
BUSIEST: Final = 5  # The length of the list of busiest keys.
RATE_S: Final = 1.0  # The shortest period over which call rates are measured.
BOUNDS: Final = instruments.CALL_DURATION.bounds
SAVE_BOUNDS: Final = instruments.SAVE_DURATION.bounds

INIT: Final = "init"
CALL: Final = "handle_call"
CAST: Final = "handle_cast"
REMINDER: Final = "handle_reminder"
_REFUSED_OR_STOP: Final = (Refused, Stop)


class _Method(Struct, gc=False):
    """The calls of one method that have run. Those without another outcome were ``ok``."""

    name: str
    durations: Buckets
    not_ok: int = 0


class Activity(Subject):
    """What one entity does. It is the label of the entity's process."""

    __slots__ = ("began", "has_crashed", "health", "key", "method", "reminder", "span", "taken")

    def __init__(self, health: Health, key: Key) -> None:
        self.health = health
        self.key = key
        self.method = health.starting
        self.reminder = ""  # The name of the latest reminder.
        self.began = 0.0
        self.span: Span | None = None
        self.has_crashed = False
        self.taken = 0  # The count of handled messages at the last search for the busiest keys.

    def __str__(self) -> str:
        return f"{self.health.kind} {text_of(self.key.term)}"

    def callback(self) -> str:
        """The running callback, with the name of its reminder."""
        name = self.method.name
        return f"{name}({text_of(self.reminder)})" if name == REMINDER else name

    def fields(self) -> dict[str, str]:
        return log_fields(self.health.kind, self.key, self.method.name)

    def blocked(self, function: Any, where: str, seconds: float) -> None:
        method = INIT if self.method is self.health.starting else getattr(function, "__name__", self.method.name)
        text = "has blocked the event loop for %.1f s in %s%s: %s"
        line = Line(logging.WARNING, text, (seconds, getattr(function, "__qualname__", method), where, BLOCKING_ADVICE))
        self.health.report("blocking", self.key, method, f"blocked the event loop for {seconds:.1f} s", line)


class _Beside(Struct):
    """A reminder that runs beside the other messages of its entity."""

    name: str
    task: asyncio.Task[Any]
    began: float


class _Saving(Struct, gc=False):
    """A part of ``Health``. ``contextmanager`` would cost several times as much."""

    health: Health
    began: float
    span: Span | None

    def __enter__(self) -> None:
        pass

    def __exit__(self, error_type: type[BaseException] | None, error: object, trace: object) -> None:
        health = self.health
        seconds = health._clock() - self.began
        if error_type is None and not health._listeners:
            health._saves.counts[bisect_left(SAVE_BOUNDS, seconds)] += 1
            health._saves.total += seconds
        else:
            health._telemetry.record(instruments.SAVE_DURATION, seconds, health.kind, "failed" if error_type else "ok")
        if self.span is not None:
            self.span.leave()
            self.span.end(None if error_type is None else error_type.__name__)


class Health:
    """The health of one kind on this host."""

    def __init__(
        self, context: ServiceContext, kind: str, options: KindOptions, waits_for_store: Callable[[Key], bool]
    ) -> None:
        self.kind = kind
        self._waits_for_store = waits_for_store
        self._is_late_by_design = options.max_running_reminders is not None
        self._context = context
        self._telemetry = context.telemetry
        self._listeners = context.telemetry.listeners
        self._tracing = context.runtime.tracing
        self._clock = precise_clock(context.runtime.loop)
        self._problems = Problems(context, kind)
        self._methods: dict[str, _Method] = {}  # These are marked methods and callbacks, so their number is bounded.
        self._busy: dict[Activity, ServerLoop] = {}  # These entities run a callback. The oldest comes first.
        self._watch = StuckWatch(context.runtime, STUCK_S, self._running, self._warn_stuck)
        self._beside: dict[Activity, _Beside] = {}  # These entities run a concurrent reminder. The oldest comes first.
        drain_timeout = options.drain_timeout
        self._reminder_watch = StuckWatch(context.runtime, drain_timeout, self._reminders, self._warn_of_reminder)
        self._is_stopping = False
        self._is_stopped = False
        self.has_run_reminders = False
        self._busiest: list[tuple[Key, float]] = []
        self._busiest_at = context.now()
        self._saves = self._telemetry.buckets(instruments.SAVE_DURATION, kind, "ok")
        self.starting = _Method(INIT, Buckets(()))
        # Prometheus sees no increase in a series that begins with 1, so an alert would miss the first failure.
        self._telemetry.buckets(instruments.SAVE_DURATION, kind, "failed")
        self._telemetry.buckets(instruments.REMINDER_DELAY, kind)
        self._telemetry.count(instruments.STARTS, kind, "failed", by=0)
        for method in (INIT, CAST):
            self._telemetry.count(instruments.CALLS, kind, method, "shed", by=0)
        for counter in (instruments.CRASHES, instruments.REMINDER_FAILURES):
            self._telemetry.count(counter, kind, by=0)

    def begin_stop(self) -> None:
        """The node has begun to stop."""
        self._is_stopping = True

    def stop(self) -> None:
        self._is_stopped = True
        self._watch.close()
        self._reminder_watch.close()
        self._problems.stop()

    # --- calls --------------------------------------------------------------------------------------------------------

    def begin(self, entity: ServerLoop, activity: Activity, callback: str, marked: Method | None) -> None:
        """An entity begins a callback, which may run a marked method."""
        name = callback if marked is None else marked.name
        activity.method = self._methods.get(name) or self._add_method(entity, str(name))
        if self._tracing.spans is not None and callback in (CALL, CAST, REMINDER):
            key = activity.fields()["key"]
            activity.span = self._tracing.spans.call(self.kind, key, activity.method.name)
        self._busy[activity] = entity
        activity.began = self._clock()
        if not self._watch.is_on:
            self._watch.start()

    def end(self, activity: Activity, result: Any) -> None:
        """The callback has returned ``result``."""
        seconds = self._clock() - activity.began
        if issubclass(type(result), _REFUSED_OR_STOP) or activity.span is not None or self._listeners:
            self._end(activity, _outcome_of(result), result)
        elif self._busy.pop(activity, None) is not None:
            durations = activity.method.durations
            durations.counts[bisect_left(BOUNDS, seconds)] += 1
            durations.total += seconds

    def abort(self, activity: Activity, raised: BaseException) -> None:
        """The callback has crashed, or was cancelled."""
        self._end(activity, _outcome_of(raised) if isinstance(raised, Stop) else "interrupted", raised)

    def runs_beside(self, activity: Activity, task: asyncio.Task[Any]) -> None:
        """The call goes on in a task, and no longer holds up its key."""
        span = self._leave(activity)
        task.add_done_callback(partial(self._task_ended, activity.method, activity.began, span))

    def reminder_runs_beside(self, activity: Activity, task: asyncio.Task[Any]) -> None:
        """It holds up no calls, so it counts as stuck only after its ``drain_timeout``."""
        self._beside.pop(activity, None)
        self._beside[activity] = _Beside(activity.reminder, task, activity.began)
        task.add_done_callback(partial(self._reminder_ended, activity))
        if not self._reminder_watch.is_on:
            self._reminder_watch.start()
        self.runs_beside(activity, task)

    def _reminder_ended(self, activity: Activity, task: asyncio.Task[Any]) -> None:
        if activity in self._beside and self._beside[activity].task is task:  # The next one may have begun.
            del self._beside[activity]

    def _end(self, activity: Activity, outcome: str, result: Any) -> None:
        if activity in self._busy:
            self._count(activity.method, activity.began, self._leave(activity), outcome, result)

    def _leave(self, activity: Activity) -> Span | None:
        self._busy.pop(activity, None)
        span = activity.span
        activity.span = None
        if span is not None:
            span.leave()
        return span

    def _task_ended(self, method: _Method, began: float, span: Span | None, task: asyncio.Task[Any]) -> None:
        if task.cancelled():
            if span is not None and _is_left_stream(task):
                span.end(None)
                span = None
            self._count(method, began, span, "interrupted", None)
        elif (error := task.exception()) is not None and not isinstance(error, _REFUSED_OR_STOP):
            self._count(method, began, span, "crashed", error)
        else:
            result = task.result() if error is None else error
            self._count(method, began, span, _outcome_of(result), result)

    def _count(self, method: _Method, began: float, span: Span | None, outcome: str, result: Any) -> None:
        self._telemetry.record(instruments.CALL_DURATION, self._clock() - began, self.kind, method.name)
        if outcome != "ok":
            method.not_ok += 1
            self._telemetry.count(instruments.CALLS, self.kind, method.name, outcome)
        if span is not None:
            span.end(None if outcome in ("ok", "refused") else _error_type(result) or outcome)

    def _add_method(self, entity: ServerLoop, name: str) -> _Method:
        if not self._methods:  # Only a running entity reveals its class.
            self._expect_refusals(methods_of(type(entity.server)))
        self._methods[name] = _Method(name, self._telemetry.buckets(instruments.CALL_DURATION, self.kind, name))
        return self._methods[name]

    def _expect_refusals(self, marked: Iterable[str]) -> None:
        """Begin the series of ``turned_away`` with 0, so that an alert sees the first overload."""
        for method in (CALL, *marked):
            for outcome in ("shed", "dropped"):
                self._telemetry.count(instruments.CALLS, self.kind, str(method), outcome, by=0)

    def ok_calls(self) -> Iterator[tuple[Values, float]]:
        """The series of ``CALLS`` that are not counted one by one."""
        for name, method in self._methods.items():
            yield (self.kind, name, "ok"), sum(method.durations.counts) - method.not_ok

    def turned_away(self, entity: ServerLoop, key: Key, name: str, outcome: str) -> None:
        """A call was ``dropped`` because nobody waits for it, or ``shed`` because it would be answered too late."""
        method = _method_name(entity, name)
        self._telemetry.count(instruments.CALLS, self.kind, method, outcome)
        if outcome == "shed":
            waiting = entity.process.queued
            self._problems.record("overloaded", key, method, f"rejects calls; mailbox: {waiting}")

    def message_lost(self, key: Key, message: Any) -> None:
        """A full mailbox has turned away a message that isn't a call."""
        self._telemetry.count(instruments.CALLS, self.kind, CAST, "shed")
        text = "doesn't keep up, and a message is lost, because its mailbox is full. Its sender can't be suspended, so "
        line = Line(logging.ERROR, text + "use call: %s", (request_text(message),))
        self.report("overloaded", key, CAST, "its full mailbox loses messages", line)

    def saving(self, activity: Activity) -> _Saving:
        """A ``with`` block around one save."""
        spans = self._tracing.spans
        return _Saving(self, self._clock(), None if spans is None else spans.save(self.kind, activity.fields()["key"]))

    # --- starts and crashes -------------------------------------------------------------------------------------------

    def begin_start(self, entity: ServerLoop, activity: Activity) -> None:
        self._busy[activity] = entity
        activity.began = self._clock()
        if not self._watch.is_on:
            self._watch.start()

    def end_start(self, activity: Activity, *, is_ok: bool) -> None:
        self._busy.pop(activity, None)
        self._telemetry.count(instruments.STARTS, self.kind, "ok" if is_ok else "failed")

    def not_fetched(self, key: Key, text: str, error: BaseException, *, has_trace: bool = True) -> None:
        """A start has failed before ``init``."""
        self._telemetry.count(instruments.STARTS, self.kind, "failed")
        self.not_started(key, text, error, has_trace=has_trace)

    def not_started(self, key: Key, text: str, error: BaseException, *, has_trace: bool = True) -> None:
        detail = text_of(error) if has_trace else printable(str(error))
        line = Line(logging.ERROR, f"{text}: %s", (detail,), _cause(error), has_trace and user_traceback(error))
        self.report("crashing", key, INIT, error_text(error) if has_trace else detail, line)

    def caller_failed(self) -> None:
        """A node hears that a start has failed. If several of its calls have waited, it counts the others itself."""
        self._telemetry.count(instruments.CALLS, self.kind, INIT, "crashed")

    def starts_refused(self, terms: list[Any]) -> None:
        """The host has more starts than it can do in time."""
        if terms:
            self._telemetry.count(instruments.STARTS, self.kind, "shed", by=len(terms))
            self._problems.record("overloaded", Key(terms[0]), INIT, "its host rejects the starts of further keys")

    def crashed(self, entity: ServerLoop, activity: Activity, callback: str, about: Any, why: Any) -> None:
        """A callback has raised the exception ``why``, or has returned a ``Stop`` with an abnormal reason."""
        method = _method_name(entity, read_call(about).name) if callback == CALL else callback
        if callback == REMINDER and self.is_caused_by_stop(why):
            activity.has_crashed = True  # The end of its process is neither counted nor logged.
        self._count_crash(activity)
        if isinstance(why, Stop):
            verb = "stops"
            detail = reason_text(why.reason)
            cause = None
            trace = None
        elif callback == REMINDER:
            self.reminder_failed(activity.key, about, why)
            return
        else:
            verb = "crashed"
            detail = printable(shown(why))
            cause = _cause(why)
            trace = user_traceback(why)
        where = f"{type(entity.server).__name__}.{method}"
        arguments = (where, detail, message_text(about))
        line = Line(logging.ERROR, f"{verb} in %s: %s. It handled %s", arguments, cause, trace)
        self.report("crashing", activity.key, method, detail if trace is None else error_text(why), line)

    def ended(self, activity: Activity, reason: Any, *, is_expected: bool) -> None:
        """A process has ended. An exit signal or a full mailbox ends it without an exception in a callback."""
        self._busy.pop(activity, None)
        if not (is_expected or self._is_stopped or activity.has_crashed or is_orderly(reason)):
            self._count_crash(activity)
            method = activity.method.name
            detail = reason_text(reason)
            line = Line(logging.ERROR, "has ended in or after %s: %s", (method, detail))
            self.report("crashing", activity.key, method, detail, line)

    def _count_crash(self, activity: Activity) -> None:
        if not activity.has_crashed:
            activity.has_crashed = True
            self._telemetry.count(instruments.CRASHES, self.kind)

    # --- reminders ----------------------------------------------------------------------------------------------------

    def reminder_late(self, key: Key, name: str, seconds: float) -> None:
        """A reminder begins ``seconds`` after its time. Call this for each reminder, however small the delay is."""
        self.has_run_reminders = True
        self._telemetry.record(instruments.REMINDER_DELAY, max(0.0, seconds), self.kind)
        if seconds < LATE_S or self._is_late_by_design:
            return
        if not self._problems.has("reminder fails", key, REMINDER, name=name):
            line = Line(logging.WARNING, "runs handle_reminder(%s) %.0f s late", (text_of(name), seconds), name)
            self.report("reminder late", key, REMINDER, f"{text_of(name)}: {seconds:.0f} s late", line, name=name)

    def reminder_failed(self, key: Key, name: str, error: BaseException, *, has_trace: bool = True) -> None:
        """``crashed`` calls this for an exception of ``handle_reminder``. Call it for other failures."""
        if self.is_caused_by_stop(error):
            line = Line(logging.INFO, "runs handle_reminder(%s) again later, because its host stops", (text_of(name),))
            self._problems.log("host stops", key, REMINDER, line)
            return
        self._telemetry.count(instruments.REMINDER_FAILURES, self.kind)
        trace = user_traceback(error) if has_trace and not isinstance(error, Refused) else None
        arguments = (text_of(name), printable(shown(error)))
        line = Line(logging.ERROR, "failed in handle_reminder(%s): %s", arguments, (name, _cause(error)), trace)
        self.report("reminder fails", key, REMINDER, f"{text_of(name)}: {error_text(error)}", line, name=name)

    def reminder_crashed(self, key: Key, name: str, reminder: Reminder) -> None:
        """This host has counted an attempt that has ended with another host."""
        self._telemetry.count(instruments.REMINDER_FAILURES, self.kind)
        pause_s = max(reminder.retry_ms - self._context.calendar.wall_ms(), 0) / 1000
        detail = f"{text_of(name)}: attempt {reminder.failures} ended with its host"
        text = "lost its host in attempt %d of handle_reminder(%s), which runs again in %.0f s"
        if reminder.crashes > 1:
            text += ". This reminder may kill its hosts: let it give up if attempt() is too high"
        line = Line(logging.WARNING, text, (reminder.failures, text_of(name), pause_s), (name, reminder.failures))
        self._problems.record("reminder fails", key, REMINDER, detail, name=name)
        if reminder.crashes < FEW_SUSPECTS:
            self._problems.log("reminder fails", key, REMINDER, line)
        else:
            self._problems.write(key, REMINDER, line)

    def is_caused_by_stop(self, error: object) -> bool:
        """Other hosts and replicas may stop with this host. If the fault lasts, the reminder's next host reports it."""
        if isinstance(error, BaseExceptionGroup):
            return all(map(self.is_caused_by_stop, error.exceptions))
        return self._is_stopping and isinstance(error, (CallTimeout, NodeDown, NoProc))

    def reminder_ended(self, key: Key, name: str) -> None:
        """A reminder has returned, or its entity has cancelled it."""
        self._problems.end("reminder fails", key, REMINDER, name=name)

    def reminder_done(self, key: Key, name: str) -> None:
        """A reminder is no longer stored."""
        self._problems.solved("reminder fails", key, REMINDER, name=name)

    # --- what is wrong ------------------------------------------------------------------------------------------------

    def report(self, what: What, key: Key, method: str, detail: str, line: Line, *, name: str | None = None) -> None:
        self._problems.record(what, key, method, detail, name=name)
        self._problems.log(what, key, method, line)

    def interrupted(self, activity: Activity, line: Line) -> None:
        """A stop, a move or a backup may interrupt many keys at once."""
        self._problems.log("interrupted", activity.key, activity.method.name, line)

    def problems(self) -> list[Problem]:
        """The entities that are stuck now, and those that have had a problem recently."""
        now = self._context.now()
        stuck = []
        for activity, age in islice(self._watch.stuck(), MAX_STUCK):
            entity = self._busy[activity]
            detail = f"waits at {_waits_at(entity)[-1].rpartition('/')[2]}; mailbox: {entity.process.queued}"
            if activity.method.name == REMINDER:
                detail = f"{text_of(activity.reminder)}: {detail}"
            stuck.append(Problem("stuck", activity.key, activity.method.name, detail, now - age, now))
        for activity, age in islice(self._reminder_watch.stuck(), MAX_STUCK):
            reminder = self._beside[activity]
            detail = f"{text_of(reminder.name)}: waits at {stack_of(reminder.task.get_coro())[-1].rpartition('/')[2]}"
            stuck.append(Problem("stuck", activity.key, REMINDER, detail, now - age, now))
        return stuck + self._problems.listed()

    def count_stuck(self) -> int:
        return sum(1 for _ in self._watch.stuck())

    async def busiest(self, entities: Iterable[tuple[Activity, int]], pace: Pace) -> list[tuple[Key, float]]:
        """The keys with the most messages a second since the last poll. ``entities`` have their numbers of messages."""
        seconds = self._context.now() - self._busiest_at
        if seconds >= RATE_S:
            self._busiest_at = self._context.now()
            rates: list[tuple[Key, float]] = []
            for batch in batched(entities, PROCESSES_PER_PIECE):
                for activity, taken in batch:
                    if taken > activity.taken:
                        rates.append((activity.key, (taken - activity.taken) / seconds))
                        activity.taken = taken
                rates = nlargest(BUSIEST, rates, key=itemgetter(1))
                await pace.give_way()
            self._busiest = rates
        return self._busiest

    def _running(self) -> Iterator[tuple[Activity, float]]:
        return ((activity, activity.began) for activity in self._busy)

    def _warn_stuck(self, activity: Activity) -> None:
        entity = self._busy[activity]
        method = activity.method.name
        text = "is stuck in %s for %.0f s (mailbox: %d). %s It waits at\n%s"
        advice = "`barrel entities restart` ends it."
        if self._waits_for_store(activity.key):
            advice = "Its store doesn't answer, so a restart wouldn't help."
        elif method == REMINDER:
            advice += " The option concurrent_reminders lets calls run meanwhile."
        stack = "\n".join(_waits_at(entity))
        arguments = (activity.callback(), self._clock() - activity.began, entity.process.queued, advice, stack)
        self._problems.log("stuck", activity.key, method, Line(logging.WARNING, text, arguments))

    def _reminders(self) -> Iterator[tuple[Activity, float]]:
        return ((activity, reminder.began) for activity, reminder in self._beside.items())

    def _warn_of_reminder(self, activity: Activity) -> None:
        reminder = self._beside[activity]
        text = (
            "has been in handle_reminder(%s) for %.0f s, so a stop would interrupt it. Give its waits a timeout, or "
            "raise drain_timeout. `barrel entities restart` ends it. It waits at\n%s"
        )
        stack = "\n".join(stack_of(reminder.task.get_coro()))
        arguments = (text_of(reminder.name), self._clock() - reminder.began, stack)
        self._problems.log("stuck", activity.key, REMINDER, Line(logging.WARNING, text, arguments, reminder.name))


def _method_name(entity: ServerLoop, name: str) -> str:
    """Only marked methods appear by name, because a caller can invent any number of other words."""
    return str(name) if name in methods_of(type(entity.server)) else CALL


def _outcome_of(result: Any) -> str:
    if isinstance(result, Refused):
        return "interrupted" if result is CALLER_LEFT else "refused"
    return "crashed" if isinstance(result, Stop) and not is_orderly(result.reason) else "ok"


def _is_left_stream(cancelled: asyncio.Task[Any]) -> bool:
    try:
        cancelled.result()
    except asyncio.CancelledError as error:
        return is_left_by_reader(error)
    return False


def _error_type(result: Any) -> str | None:
    if not isinstance(result, Stop):
        return type(result).__name__ if isinstance(result, Exception) else None
    match result.reason:
        case (("exception", str(name), _), _):
            return name
    return None


def _cause(error: BaseException) -> Any:
    """Errors of one class from one line are repetitions, whatever their texts say."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    return type(error), trace and (trace.tb_frame.f_code.co_filename, trace.tb_lineno)


def _waits_at(entity: ServerLoop) -> list[str]:
    """A stream that holds up its key runs in the newest task."""
    if waits_at(entity.process.coro) or entity.methods is None or not entity.methods.running:
        return stack_of(entity.process.coro)
    return stack_of(next(reversed(entity.methods.running)).get_coro())
