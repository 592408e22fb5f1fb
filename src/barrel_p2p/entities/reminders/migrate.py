"""Moves the reminders of entities that 0.2.0 has stored into their records.

Each one is a reminder of the cluster, whose function calls the entity. With a named store, that store has the truth
(``Ledger``), and the reminder of the cluster is only an alarm. A host sets the missing alarms of its partitions.

A move first writes the record, where a reminder of the same name wins, and then removes the old reminder. A process
moves a name before it runs or cancels it. So a move that is interrupted neither loses nor doubles a reminder.

A host of 0.3.0 still sets such reminders until its kind has records. So one move at the start is not enough.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Hashable
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any, Final
from weakref import WeakValueDictionary

from barrel_p2p.cluster.reminders.kinds import ENTITY, due_ms, parked, token
from barrel_p2p.cluster.reminders.runs import Job
from barrel_p2p.cluster.reminders.service import RemindersService
from barrel_p2p.cluster.reminders.work import Handler
from barrel_p2p.entities.hosts.views import Views
from barrel_p2p.entities.keys import Key, ledger_kind, stored_key
from barrel_p2p.entities.record.record import Change, Edit, Record, Reminder
from barrel_p2p.entities.record.store import StateStore
from barrel_p2p.errors import DecodeError, StaleEpoch, StateUnavailable
from barrel_p2p.process.call import GEN_CALL, gen_call
from barrel_p2p.process.names import entity
from barrel_p2p.storage.contract import PARTS, unavailable
from barrel_p2p.support.slices import batched
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.reminders")

REMIND: Final = Atom("$barrel_p2p_reminder")  # The request for a reminder of the table is {REMIND, Name, AtMs, Token}.
DONE: Final = Atom("$barrel_p2p_reminded")
TAKES: Final = 5  # The attempts per change. Only a replaced process competes for the row.
POLL_INTERVAL_S: Final = 5.0  # How often a host checks for partitions that it has taken over.
AT_ONCE: Final = 32  # The number of reminders moved concurrently.

Write = Callable[[Change], Awaitable[None]]


class Ledger:
    """The reminders of one kind in its store: a row ``{Key, #{Name => AtMs}}`` for each entity that has some."""

    def __init__(self, states: StateStore) -> None:
        self._codec = states.context.codec
        self._store = states.store
        self._kind = ledger_kind(states.kind)

    async def times(self, key: Key) -> dict[str, int]:
        return self._times(await self._store.read(self._kind, key.row()))

    async def rows(self, parts: Container[int], *, skips_damaged: bool) -> AsyncIterator[tuple[Any, dict[str, int]]]:
        """The keys of some partitions, with their reminders."""
        async for row in self._store.keys(self._kind):
            if row[0] in parts and (data := await self._store.read(self._kind, row)):
                try:
                    yield self._codec.decode_stored(data)
                except DecodeError as error:
                    if not skips_damaged:
                        raise
                    log.error("a row of %s can't be rebuilt, so its reminders wait: %s", self._kind, error)

    async def remove(self, key: Key, name: str, at_ms: int) -> None:
        for _ in range(TAKES):
            claim, data = await self._store.take(self._kind, key.row())
            times = self._times(data)
            if times.get(name) == at_ms:
                del times[name]
            with suppress(StaleEpoch):
                if times:
                    await self._store.write(claim, self._codec.encode_stored((key.term, times)))
                else:
                    await self._store.delete(claim)
                return
        raise unavailable(f"Another process keeps changing the reminders of {key!r}, so nothing was stored.")

    def _times(self, data: bytes | None) -> dict[str, int]:
        return dict(self._codec.decode_stored(data)[1]) if data else {}


class _Alarms(Handler):
    """Also tells which entries there are. The runner holds back those that others may have run since."""

    waits_at_stop = False  # The entity itself removes the reminder.
    noted: Callable[[Hashable], None]

    def job(self, index: Hashable) -> Job | None:
        self.noted(index)
        return super().job(index)


class TableReminders:
    """The reminders of one kind that are still in the cluster's table."""

    def __init__(self, service: RemindersService, states: StateStore, views: Views, edit: Edit) -> None:
        self._context = states.context
        self._service = service
        self._copy = service.copy
        self._layout = states.layout
        self._kind = states.kind
        self._tag = ENTITY + states.kind
        self._owner = views.owner
        self._edit = edit
        self._ledger = Ledger(states) if states.embedded is None else None
        self._restored: frozenset[int] = frozenset()  # The ledger has no reminder of these partitions without an alarm.
        self._alarms: dict[Hashable, tuple[Key, str]] = {}
        self._turns: WeakValueDictionary[Hashable, asyncio.Lock] = WeakValueDictionary()
        self._work = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        work = _Alarms(self._copy, self._tag, self._call)
        work.noted = self._noted
        self._service.runner.add(work)
        self._task = start_task(self._look_after(), self._context.runtime.loop, context=Context())

    async def close(self) -> None:
        await cancel_and_wait(self._task)

    def _turn(self, key: Key) -> asyncio.Lock:
        return self._turns.setdefault(key.id, asyncio.Lock())

    # --- for operators ------------------------------------------------------------------------------------------------

    async def cancel_all(self, key: Key) -> None:
        async with self._turn(key):
            for name, at_ms in (await self.times(key)).items():
                if self._ledger is not None:
                    await self._ledger.remove(key, name, at_ms)
                await self._service.remove((self._tag, key.term, name))

    async def time_of(self, key: Key, name: str) -> int | None:
        if self._ledger is not None:
            return (await self._ledger.times(key)).get(name)
        entry = self._copy.find(term_key((self._tag, key.term, name)))
        return None if entry is None else due_ms(entry)

    async def times(self, key: Key) -> dict[str, int]:
        """The reminders of one key."""
        if self._ledger is not None:
            return await self._ledger.times(key)
        names = self._copy.names(self._tag, key.term)
        return {name: at_ms for name in names if (at_ms := await self.time_of(key, name)) is not None}

    async def all(self) -> AsyncIterator[tuple[Any, str, int]]:
        """Yield the key, the name and the time of each reminder of the kind."""
        if self._ledger is not None:
            async for key, times in self._ledger.rows(range(PARTS), skips_damaged=False):
                for name, at_ms in times.items():
                    yield key, name, at_ms
            return
        for entry in self._copy.entries():
            match entry.key, entry.value[1]:
                case (self._tag, key, str() as name), int() as at_ms:
                    yield key, name, at_ms

    # --- the move -----------------------------------------------------------------------------------------------------

    async def move_due(self, key: Key, request: Any, write: Write) -> None:
        """Answer the call of ``_call`` in the process of the key. The reminder then runs from its record."""
        _, name, at_ms, number = request
        async with self._turn(key):
            if not self._copy.is_outdated((self._tag, key.term, name), number):
                at_ms = at_ms if self._ledger is None else await self.time_of(key, name)
                await self._move(key, name, at_ms, number, write)

    async def _call(self, alarm: Any, at_ms: Any, number: int) -> None:
        _, key, name = alarm
        owner = self._owner(Key(key).part)
        if owner not in self._service.runner.offers(self._tag):  # its ``handle_call`` would get the request
            raise unavailable(f"{owner} runs the entity, but has no handle_reminder.")
        request = (REMIND, name, at_ms, number)
        if await gen_call(GEN_CALL, entity(self._kind, key), request, None, self._context.runtime) != DONE:
            raise unavailable("The entity has not confirmed the reminder.")

    def _set_alarm(self, alarm: Any, at_ms: int) -> None:
        """An earlier alarm stays, because it may be newer than what we have read. The ledger's time is moved."""
        entry = self._copy.find(term_key(alarm))
        if entry is None or type(entry.value[1]) is not int or entry.value[1] > at_ms:
            self._copy.put(alarm, parked(at_ms, self._context.wall_ms()), at_ms)

    async def move(self, key: Key, name: str, write: Write) -> None:
        """Move the reminder of this name into the record, if there is one."""
        index = term_key((self._tag, key.term, name))
        if self._copy.find(index) is None and (self._ledger is None or key.part in self._restored):
            return
        async with self._turn(key):
            entry = self._copy.find(index)
            await self._move(key, name, await self.time_of(key, name), None if entry is None else token(entry), write)

    async def _move(self, key: Key, name: str, at_ms: int | None, number: int | None, write: Write) -> None:
        def add(record: Record) -> Record:
            assert at_ms is not None
            reminder = record.reminders.get(name, Reminder(at_ms))
            return record.with_reminder(stored_key(self._context, key), name, reminder)

        if at_ms is not None:
            await self._layout.require_records()
            await write(add)
            if self._ledger is not None:
                await self._ledger.remove(key, name, at_ms)
        if number is not None:
            self._copy.remove_done((self._tag, key.term, name), number)

    def _noted(self, index: Hashable) -> None:
        entry = self._copy.find(index)
        match None if entry is None else entry.key:
            case (_, term, str() as name):
                with suppress(ValueError):  # Another node has written something that isn't a key.
                    self._alarms[index] = Key(term), name
                self._work.set()
            case _:
                self._alarms.pop(index, None)

    async def _look_after(self) -> None:
        has_failed = False
        while True:
            if self._ledger is None and not self._alarms:
                self._work.clear()
                await self._work.wait()
            await self._context.sleep(POLL_INTERVAL_S)
            ours = frozenset(part for part in range(PARTS) if self._owner(part) == self._context.name)
            try:
                await self._restore_alarms(ours)
                await self._move_all(ours)
                has_failed = False
            except (StateUnavailable, StaleEpoch):
                pass  # The store, and the search for due records, report an outage.
            except Exception as error:  # the store may be the user's
                if not has_failed:
                    log.warning("the reminders that 0.2.0 has kept for %s can't be moved yet: %r", self._kind, error)
                has_failed = True

    async def _restore_alarms(self, ours: frozenset[int]) -> None:
        self._restored &= ours
        if self._ledger is not None and ours != self._restored:
            async for key, times in self._ledger.rows(ours - self._restored, skips_damaged=True):
                for name, at_ms in times.items():
                    self._set_alarm((self._tag, key, name), at_ms)
            self._restored = ours

    async def _move_all(self, ours: frozenset[int]) -> None:
        failure = None
        for alarms in batched(list(self._alarms.values()), AT_ONCE):
            moves = (self.move(key, name, partial(self._edit, key)) for key, name in alarms if key.part in ours)
            for outcome in await asyncio.gather(self._context.sleep(0), *moves, return_exceptions=True):
                failure = failure or outcome
        if failure is not None:
            raise failure
