"""Calls an entity for a due reminder. A crash in ``init`` counts as a failed attempt of that reminder.

``init`` may kill its host, just as a handler may. So the marker of the run (see ``attempts``) is stored before
``init``, and the next host counts the crash without starting the entity. If ``init`` only raises, the marker is
removed.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Protocol

from msgspec.structs import replace

from barrel_p2p.cluster.reminders.attempts import SUSPECTS_AT_ONCE, TURN_S
from barrel_p2p.entities.atomic.running import EntityProcess
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.record import Edit, Record, Reminder
from barrel_p2p.entities.record.store import StateStore
from barrel_p2p.entities.reminders.attempts import Attempts
from barrel_p2p.entities.request import REMIND
from barrel_p2p.entities.routing.failures import reason_of
from barrel_p2p.errors import CallError, NoProc, StaleEpoch, StateUnavailable
from barrel_p2p.metrics.instruments import CALL_FAILURES
from barrel_p2p.process.call import GEN_CALL, gen_call
from barrel_p2p.process.names import entity as entity_name
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.types import Pid


class Processes(Protocol):
    """The processes of the kind on this host."""

    def own_record(self, row: bytes, /, *, may_be_old: bool) -> Record | None:
        """The record of a row, if its process knows that a reminder is due.

        Args:
            may_be_old: Also take the word of a process that has to renew its lease before its next message.
        """

    def is_busy(self, row: bytes, /) -> bool:
        """Whether the process of a row handles a message."""

    def staying_pid(self, key: Key, /) -> Pid | None:
        """The process of a key, if it has started and isn't about to end."""

    def has_process(self, key: Key, /) -> bool: ...


class Waking:
    """The calls and starts that reminders cause, for one kind on one host.

    Args:
        crashed: Hears of each crash that is counted.

    Attributes:
        names: The reminder for which each key is being called, by ``Key.id``. An entry ends with that call.
    """

    def __init__(
        self, states: StateStore, edit: Edit, processes: Processes, crashed: Callable[[Key, str, Reminder], None]
    ) -> None:
        self._context = states.context
        self._kind = states.kind
        self._attempts = Attempts(states.context)
        self._edit = edit
        self._processes = processes
        self._turns = {level: asyncio.Semaphore(most) for level, most in SUSPECTS_AT_ONCE.items()}
        self._timers = Timers(states.context.calendar)
        self._crashed = crashed
        self.names: dict[Hashable, str] = {}

    async def call(self, key: Key, name: str) -> bool:
        """Return False if the call has failed."""
        self.names[key.id] = name
        try:
            await self._deliver(key, (REMIND, name))
        except CallError:  # The entity has reported it, or its node has died.
            return False
        finally:
            self.names.pop(key.id, None)
        return True

    async def _deliver(self, key: Key, request: object) -> None:
        """A process of this host needs no search. If it ends before it has seen the call, its successor gets that."""
        runtime = self._context.runtime
        if (pid := self._processes.staying_pid(key)) is not None:
            try:
                await gen_call(GEN_CALL, pid, request, None, runtime)
                return
            except CallError as error:
                if not isinstance(error, NoProc) or error.may_have_run:
                    self._context.telemetry.count(CALL_FAILURES, self._kind, reason_of(error))
                    raise
        await gen_call(GEN_CALL, entity_name(self._kind, key.term), request, None, runtime)

    @asynccontextmanager
    async def turn(self, row: bytes, suspicion: int) -> AsyncIterator[None]:
        """Suspects of crashes take turns. After ``TURN_S``, the next one begins anyway."""
        turns = self._turns[suspicion]
        await turns.acquire()
        self._timers.start(row, TURN_S, turns.release)
        try:
            yield
        finally:
            if row in self._timers:
                self._timers.cancel(row)
                turns.release()

    async def count_crash(self, key: Key, name: str, reminder: Reminder) -> bool:
        """Return whether a run had ended with another host, and now has its pause. A process counts by itself."""
        if not self._attempts.has_crashed(reminder) or self._processes.has_process(key):
            return False
        counted = self._attempts.after_crash(reminder)
        is_counted = False

        def count(record: Record) -> Record:
            nonlocal is_counted
            is_counted = record.reminders.get(name) == reminder
            return _replacing(name, reminder, counted, record)

        try:
            await self._edit(key, count)
        except (StateUnavailable, StaleEpoch):  # A caller may be starting the key just now.
            return False
        if is_counted:
            self._crashed(key, name, counted)
        return is_counted

    async def mark(self, entity: EntityProcess, name: str) -> None:
        """Call this before ``init``. The run then needs no write of its own."""
        with suppress(Exception):  # The store may be the user's. The run tries again, and reports a failure.
            reminder = (await entity.record()).reminders.get(name)
            if reminder and not reminder.runner and reminder.due_ms <= self._context.calendar.wall_ms():
                marked = replace(reminder, runner=self._attempts.runner)
                await entity.write(partial(_replacing, name, reminder, marked))

    async def take_back(self, entity: EntityProcess) -> None:
        """Call this when ``init`` has failed. The next host would count a crash."""
        lease = entity.lease
        for name, reminder in lease.latest.reminders.items():
            if reminder.runner == self._attempts.runner and lease.is_stored:  # Else this would store a failed change.
                with suppress(Exception):  # The store may be the user's.
                    await lease.write(partial(_replacing, name, reminder, replace(reminder, runner=0)))


def _replacing(name: str, old: Reminder, new: Reminder, record: Record) -> Record:
    if record.reminders.get(name) != old:
        return record
    return replace(record, reminders={**record.reminders, name: new})
