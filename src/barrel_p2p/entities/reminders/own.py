"""What the process of an entity does with its reminders: it sets, cancels and runs them.

A reminder stays in the record until ``handle_reminder`` has returned. The process checks its record first, so a call
that is repeated or outdated does nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Protocol

from msgspec.structs import astuple

from barrel_p2p.cluster.reminders.copy import MAX_PAYLOAD
from barrel_p2p.cluster.reminders.timetable import advice_for
from barrel_p2p.entities.atomic.holds import Holds
from barrel_p2p.entities.atomic.running import EntityProcess, Run
from barrel_p2p.entities.keys import Key, stored_key
from barrel_p2p.entities.record.record import Record, Reminder
from barrel_p2p.entities.record.schema import parameter_converter, takes
from barrel_p2p.entities.record.store import StateStore
from barrel_p2p.entities.request import REMIND
from barrel_p2p.errors import BarrelError, Refused
from barrel_p2p.migrations.entity_reminders import ReminderMigration
from barrel_p2p.servers.gen_server import GenServer
from barrel_p2p.servers.results import Stop
from barrel_p2p.term import stored
from barrel_p2p.term.types import Atom

DONE: Final = Atom("$barrel_p2p_reminded")
MAX_NAME: Final = 200  # The longest name of a reminder, in characters.
SKEW_MS: Final = 5000  # The tolerated clock skew of the node that wakes an entity.


def is_reminder(request: Any) -> bool:
    """Whether a request has the tag of ``{REMIND, Name}``. No such request is for the program's ``handle_call``."""
    return type(request) is tuple and len(request) >= 2 and type(request[0]) is Atom and request[0] == REMIND


def may_remind(make: Callable[[], GenServer]) -> bool:
    """Whether the servers of a kind may have ``handle_reminder``. Nobody knows what a function will make."""
    is_class = isinstance(make, type) and issubclass(make, GenServer)
    return not is_class or getattr(make, "handle_reminder", None) is not GenServer.handle_reminder


class Health(Protocol):
    """Where a host notes how its reminders fare."""

    def reminder_late(self, key: Key, name: str, seconds: float, /) -> None: ...
    def reminder_failed(self, key: Key, name: str, error: BarrelError, /, *, has_trace: bool = ...) -> None: ...
    def reminder_done(self, key: Key, name: str, /) -> None: ...


class OwnReminders:
    """The reminders of the entities of one kind, on one host."""

    def __init__(self, states: StateStore, migration: ReminderMigration, health: Health, holds: Holds) -> None:
        self._context = states.context
        self._migration = migration
        self._health = health
        self._holds = holds
        # These reminders of ``init`` wait for a due one of their name, each with its seconds and payload.
        self._postponed: dict[EntityProcess, dict[str, tuple[float, bytes]]] = {}

    def forget(self, entity: EntityProcess) -> None:
        self._postponed.pop(entity, None)

    async def set(self, entity: EntityProcess, name: Any, seconds: Any, payload: Any) -> None:
        server = entity.server
        if not may_remind(type(server)):
            raise TypeError(f"{server._title} sets a reminder, but has no `async def handle_reminder(self, name)`")
        name = _checked(name)
        if seconds.__class__ not in (int, float) or not abs(seconds) < 1e15:
            raise ValueError(f"seconds must be a finite number, not {seconds!r:.100}{advice_for(seconds)}")
        data = b""
        if payload is not None:
            if not takes(type(server).handle_reminder, 2):
                raise TypeError(f"a reminder has a payload, so {server._title} needs handle_reminder(name, payload)")
            if len(data := self._context.codec.encode_stored(payload)) > MAX_PAYLOAD:
                raise ValueError(f"the payload of a reminder takes {len(data)} bytes, and may take {MAX_PAYLOAD}")
        await self._set(entity, name, seconds, data)

    async def _set(self, entity: EntityProcess, name: str, seconds: float, payload: bytes) -> None:
        """``init`` replaces no due reminder. That one may have woken the entity, and would never run."""
        await entity.lease.require_records()
        if entity.is_starting and await self._is_due(entity, name):
            self._postponed.setdefault(entity, {})[name] = seconds, payload
            return
        self._postponed.get(entity, {}).pop(name, None)
        at_ms = self._context.calendar.wall_ms() + round(seconds * 1000)
        reminder = Reminder(at_ms, payload, self._context.rng.getrandbits(63))
        key = stored_key(self._context, entity.key)
        await entity.change(lambda record: record.with_reminder(key, name, reminder))

    async def _is_due(self, entity: EntityProcess, name: str) -> bool:
        if self._migration.is_pending:
            await self._migration.move(entity.key, name, entity.write)
        reminder = (await entity.record()).reminders.get(name)
        return reminder is not None and reminder.released().at_ms <= self._context.calendar.wall_ms() + SKEW_MS

    async def cancel(self, entity: EntityProcess, name: Any) -> None:
        name = _checked(name)
        self._postponed.get(entity, {}).pop(name, None)
        if self._migration.is_pending:
            await self._migration.move(entity.key, name, entity.write)
        await entity.change(lambda record: record.without_reminder(name))
        self._health.reminder_done(entity.key, name)

    # --- running ------------------------------------------------------------------------------------------------------

    async def handle(self, entity: EntityProcess, request: tuple[Any, ...]) -> Any:
        """Answer the call that says that a reminder is due."""
        name = request[1]
        if len(request) != 2 or not isinstance(name, str):
            return Refused("this is not a reminder")
        try:
            result = await self._run_if_due(entity, name)
        except BarrelError as error:  # of the store or the payload; the entity can go on
            self._health.reminder_failed(entity.key, name, error, has_trace=False)
            return Refused(str(error))
        if isinstance(result, Refused):
            self._health.reminder_failed(entity.key, name, result)
            return result
        self._health.reminder_done(entity.key, name)
        return Stop(result.reason, DONE) if isinstance(result, Stop) else DONE

    async def _run_if_due(self, entity: EntityProcess, name: str) -> Any:
        if self._migration.is_pending:
            await self._migration.move(entity.key, name, entity.write)
        reminder = (await entity.record(max_age_s=0)).reminders.get(name)
        if reminder is None or reminder.at_ms > self._context.calendar.wall_ms():
            if not entity.lease.is_stored:  # the store would go on finding the reminder
                await entity.write(lambda record: record)
            return None
        is_first = entity.lease.inherited.get(name) != reminder
        reminder_id = reminder.id(name)
        run = Run(entity, astuple(reminder_id), is_first, reminder=reminder_id)
        if reminder.has_moved:
            run.former_row = next(iter(entity.key.former_rows()), None)
        try:
            with self._holds.running(run):
                result = await run.perform(self._run(entity, name, reminder))
        except Stop:  # The handler has crashed.
            await self._holds.failed(run)
            raise
        if isinstance(result, Refused):
            await self._holds.failed(run)
            return result

        def without_it(record: Record) -> Record:
            return record.without_reminder(name) if record.reminders.get(name) is reminder else record

        record = await entity.record()
        is_unsure = bool(run.holds or record.holds) and not entity.lease.is_stored
        if record.reminders.get(name) is reminder or is_unsure or not self._holds.is_listed(run):
            await entity.write(self._holds.with_list(run, without_it))
        run.is_stored = True
        self._holds.finished(run)
        return result

    async def _run(self, entity: EntityProcess, name: str, reminder: Reminder) -> Any:
        self._health.reminder_late(entity.key, name, (self._context.calendar.wall_ms() - reminder.at_ms) / 1000)
        function, arguments = type(entity.server).handle_reminder, list[Any]((name,))
        if reminder.payload:
            if not takes(function, 2):
                return Refused(f"the reminder has a payload, but {entity.server._title}.handle_reminder takes none")
            codec = self._context.codec
            arguments.append(
                stored.read(codec, reminder.payload, stored.Renamed.OBJECT, parameter_converter(function, 2))
            )
        elif not takes(function, 1):
            arguments.append(None)
        result = await entity._callback("handle_reminder", *arguments)  # It reports an exception.
        if name in self._postponed.get(entity, {}) and not isinstance(result, Refused):
            await self._set(entity, name, *self._postponed[entity][name])
        return result


def _checked(name: Any) -> str:
    if not isinstance(name, str) or not 0 < len(name) <= MAX_NAME:
        raise ValueError(f"the name of a reminder is a text of 1 to {MAX_NAME} characters, not {name!r:.300}")
    return name.encode().decode()  # An atom becomes a text, and a lone surrogate is an error.
