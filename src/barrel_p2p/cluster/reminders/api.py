"""``node.reminders``: messages at a time, which survive the death of any node."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from datetime import datetime, tzinfo
from functools import cache, partial
from typing import Any, Final

from barrel_p2p.cluster.placement.rendezvous import partition
from barrel_p2p.cluster.reminders.kinds import OURS
from barrel_p2p.cluster.reminders.service import RemindersService
from barrel_p2p.cluster.reminders.timetable import advice_for, timetable
from barrel_p2p.cluster.reminders.work import Handler, Schedule
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import ConfigError
from barrel_p2p.process.current import current_process
from barrel_p2p.process.threads import loop_only
from barrel_p2p.process.time_slice import cooperative
from barrel_p2p.term import stored
from barrel_p2p.term.annotations import converter_for, hints_of
from barrel_p2p.term.hints import signature_of

MAX_NAME: Final = 200  # characters; with its prefixes it is an atom


@loop_only("_context.runtime")
@cooperative("_context.runtime")
class Reminders:
    """Reminders are messages at a time. They are on the disk of every member, and fire even if nodes die.

    ::

        node.reminders.every("report", write_report, cron="0 3 * * *")
        node.reminders.handle("invoice", send_invoice)
        await node.reminders.remind_after(("invoice", 17), 3600, {"customer": 4})

    A reminder goes to one node of the cluster. ``docs/reference/reminders.md`` says when it can come twice.
    """

    def __init__(self, context: ServiceContext, service: RemindersService) -> None:
        self._context = context
        self._service = service

    def every(
        self,
        name: str,
        function: Callable[[datetime], Any] | Callable[[], Any],
        *,
        cron: str | None = None,
        seconds: float | None = None,
        timezone: str | tzinfo | None = None,
    ) -> None:
        """Run a function on a schedule, once in the cluster. Call this at each start, on every node that may run it.

        ::

            node.reminders.every("report", write_report, cron="0 3 * * *", timezone="Europe/Berlin")

        Runs don't overlap. A run that raises an exception is logged, and retried with backoff. Missed runs are made up
        in order, except those that are more than an hour late when a later one is due. If the function takes no
        time and is over a minute late, one call stands for all due runs. A changed schedule counts from the change.

        Args:
            name: Identifies the schedule in the cluster.
            function: An async function. If it needs an argument, it gets the planned time of the run, a ``datetime``.
            cron: Minute, hour, day, month and weekday, as in a crontab, or ``@daily`` and the like. It needs the
                extra ``cron``.
            seconds: An interval instead, from 0.1. The runs are at its multiples since 1970.
            timezone: The time zone of ``cron``. Default: UTC.

        Raises:
            ConfigError: An argument is wrong, or this node has a schedule of that name already.
            NotConnected: This is a client without ``contact_nodes`` that has not joined a cluster.
        """
        _check_name("name of a schedule", name)
        times = timetable(cron, seconds, timezone, self._context.calendar.wall_ms())
        count = _count_arguments(function, (0, 1), "the time of the run, or nothing")
        service, progress = self._service, self._service.runner.progress
        service.add(Schedule(service.copy, progress, name, function, times, takes_time=bool(count)))

    def handle(self, kind: str, function: Callable[[Any, Any], Any]) -> None:
        """Call ``await function(key, payload)`` for the reminders whose key is a tuple ``(kind, ...)``.

        ::

            node.reminders.handle("invoice", send_invoice)

        One of the nodes that handle the kind makes the call, and no subscriber gets the reminder. The reminder is
        removed when the function has returned. An exception is logged, and the call is retried with backoff.
        The payload is rebuilt as its annotation says. One whose class has renamed a field fails, and stays stored.

        Raises:
            ConfigError: An argument is wrong, or this node handles the kind already.
            NotConnected: This is a client without ``contact_nodes`` that has not joined a cluster.
        """
        _check_name("kind of a reminder", kind)
        _count_arguments(function, (2,), "a key and a payload")
        hint = cache(partial(_payload_hint, function))  # at the first call, all names are defined

        def run(key: Any, payload: Any, token: int) -> Any:
            if stored.renamed_for(hint()) is stored.Renamed.ERROR:
                stored.refuse_if_renamed(payload)
            convert = converter_for(hint())
            return function(key, payload if convert is None else convert(payload))

        self._service.add(Handler(self._service.copy, str(kind), run))

    async def remind(self, key: Any, at: datetime | float, payload: Any = None) -> None:
        """Set a reminder, or replace the one of the same key.

        ::

            tonight = datetime.now().replace(hour=23, minute=0, second=0)
            await node.reminders.remind("nightly report", tonight, {"format": "pdf"})

        When this returns, the reminder is on the disk of this node, or of a member if this is a client. It is on its
        way to all others.

        Args:
            key: Any term but references, ports and funs, up to 4 KiB.
            at: A ``datetime``, or seconds since 1970 as ``time.time()``. A ``datetime`` without a time zone is in that
                of this machine. A time in the past means now.
            payload: Any term up to 64 KiB.

        Raises:
            ValueError: An argument is wrong or too large, or there are too many reminders.
            NotConnected: This is a client that isn't in a cluster, and there is no reminder. Or no member has answered
                this client, and there may be one.
            StoreError, ConfigError: The disk didn't take it. There is no reminder then, unless the error says that only
                the flush failed. In that case it is set, but may not survive a power failure.
        """
        if isinstance(at, datetime):
            at = at.timestamp()
        if at.__class__ not in (int, float) or not abs(at) < 1e15:
            raise ValueError(f"at must be a datetime or seconds since 1970, not {at!r:.100}")
        partition(key)
        await self._service.put(key, round(at * 1000), payload)

    async def remind_after(self, key: Any, seconds: float, payload: Any = None) -> None:
        """Set a reminder for ``seconds`` from now, as ``remind`` does."""
        if seconds.__class__ not in (int, float):
            raise ValueError(f"seconds must be a number, not {seconds!r:.100}{advice_for(seconds)}")
        await self.remind(key, self._context.calendar.wall_ms() / 1000 + seconds, payload)

    async def cancel(self, key: Any) -> None:
        """Remove a reminder, even if it is not known here yet. A reminder that is just firing may still arrive.

        Raises:
            NotConnected, StoreError, ConfigError: As for ``remind``. The reminder stays, unless only the flush failed.
        """
        partition(key)
        await self._service.remove(key)

    def subscribe(self) -> None:
        """Send the current process ``(barrel_p2p_reminder, key, payload, token)`` for each reminder that fires here.

        Kinds that have a function (``handle``) are left out.
        A reminder fires on one node only, so subscribe on every node that can do the work. Reminders that are still in
        the mailbox when the process ends fire again. A repetition has the same token.
        """
        self._service.subscribe(current_process())

    def unsubscribe(self) -> None:
        """Send the current process no more reminders."""
        self._service.unsubscribe(current_process())


def _check_name(what: str, name: Any) -> None:
    if not isinstance(name, str) or not 0 < len(name) <= MAX_NAME or name.startswith(OURS):
        raise ConfigError(f"the {what} is a text of 1 to {MAX_NAME} characters, without {OURS}, not {name!r:.300}")


def _payload_hint(function: Any) -> Any:
    try:
        names = list(signature_of(function).parameters)
    except ValueError:  # some built-in functions have none
        return Any
    while isinstance(function, partial):
        function = function.func
    hints = hints_of(function if inspect.isroutine(function) else type(function).__call__)
    return hints.get(names[1], Any) if len(names) > 1 else Any


def _count_arguments(function: Any, counts: tuple[int, ...], expected: str) -> int:
    """Return the first of ``counts`` that a function takes. A mistake shows now, and not at three in the morning."""
    if not callable(function):
        raise ConfigError(f"{function!r:.200} is no function: pass the function itself, without calling it")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise ConfigError(f"{function!r:.200} is a generator, so a call would run none of its code: remove the yield")
    try:
        signature = signature_of(function)
    except ValueError:  # some built-in functions have none
        return counts[-1]
    for count in counts:
        try:
            signature.bind(*[None] * count)
        except TypeError:
            continue
        return count
    raise ConfigError(f"{function!r:.200} must take {expected}, but takes {signature}")
