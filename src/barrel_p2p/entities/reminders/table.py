"""The reminders of entities as 0.2.0 keeps them. This serves a kind until it has records, and then moves them there.

Each one is a reminder of the cluster, whose function calls the entity. With a named store, that store has the truth
(``Ledger``), and the reminder of the cluster is only an alarm. A host sets the missing alarms of its partitions.

A move first writes the record, where a reminder of the same name wins, and then removes the old reminder. A process
moves a name before it runs or cancels it. So a move that is interrupted neither loses nor doubles a reminder.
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
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.keys import MAX_KEY, Key, ledger_kind
from barrel_p2p.entities.record.record import Change, Record, Reminder
from barrel_p2p.entities.record.store import StateStore
from barrel_p2p.errors import DecodeError, Refused, StaleEpoch, StateUnavailable
from barrel_p2p.process.call import GEN_CALL, gen_call
from barrel_p2p.process.names import entity
from barrel_p2p.storage.contract import PARTS, Store, unavailable
from barrel_p2p.support.tasks import start_task
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.size import fits
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.reminders")

REMIND: Final = Atom("$barrel_p2p_reminder")  # The request for a reminder of the table is {REMIND, Name, AtMs, Token}.
DONE: Final = Atom("$barrel_p2p_reminded")
MAX_NAMES: Final = 1000  # One entity has so many reminders in a ledger, whose row must fit into a state.
TAKES: Final = 5  # A change is tried so often. Only a replaced process competes for the row.
POLL_INTERVAL_S: Final = 5.0  # A host checks so often for partitions that it has taken over.
AT_ONCE: Final = 32  # So many reminders are moved together.

Write = Callable[[Change], Awaitable[None]]


def stored_key(context: ServiceContext, key: Key) -> bytes:
    """The field ``key`` of a record."""
    return b"" if key.term.__class__ is str else context.codec.encode_stored(key.term)


class Ledger:
    """The reminders of one kind in its store: a row ``{Key, #{Name => AtMs}}`` for each entity that has some."""

    def __init__(self, context: ServiceContext, store: Store, kind: str) -> None:
        self._codec = context.codec
        self._store = store
        self._kind = ledger_kind(kind)

    async def times(self, key: Key) -> dict[str, int]:
        return self._times(await self._store.read(self._kind, key.row()))

    async def set(self, key: Key, name: str, at_ms: int) -> int:
        """Return the time that was stored. It differs from the one before, so that it identifies the reminder."""

        def change(times: dict[str, int]) -> None:
            if name not in times and len(times) >= MAX_NAMES:
                raise ValueError(f"the entity {key!r} has {MAX_NAMES} reminders already: use one for the earliest time")
            times[name] = at_ms + (times.get(name) == at_ms)

        return (await self._change(key, change))[name]

    async def remove(self, key: Key, name: str, at_ms: int) -> None:
        await self._change(key, lambda times: times.get(name) == at_ms and times.pop(name))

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

    async def _change(self, key: Key, change: Callable[[dict[str, int]], object]) -> dict[str, int]:
        for _ in range(TAKES):
            claim, data = await self._store.take(self._kind, key.row())
            change(times := self._times(data))
            try:
                if times:
                    await self._store.write(claim, self._codec.encode_stored((key.term, times)))
                else:
                    await self._store.delete(claim)
            except StaleEpoch:
                continue
            return times
        raise unavailable(f"Another process keeps changing the reminders of {key!r}, so nothing was stored.")

    def _times(self, data: bytes | None) -> dict[str, int]:
        return dict(self._codec.decode_stored(data)[1]) if data else {}


class _Alarms(Handler):
    """Also tells which entries there are. The runner holds back those that others may have run since."""

    noted: Callable[[Hashable], None]

    def job(self, index: Hashable) -> Job | None:
        self.noted(index)
        return super().job(index)


class TableReminders:
    """The reminders of one kind that are still in the cluster's table.

    Args:
        owner: Returns the host of a partition.
        edit: Changes the record of a key that this host owns.
    """

    def __init__(
        self,
        context: ServiceContext,
        service: RemindersService,
        states: StateStore,
        owner: Callable[[int], Atom | None],
        edit: Callable[[Key, Change], Awaitable[None]],
    ) -> None:
        self._context = context
        self._service = service
        self._copy = service.copy
        self._layout = states.layout
        self._kind = states.kind
        self._tag = ENTITY + states.kind
        self._owner = owner
        self._edit = edit
        self._ledger = Ledger(context, states.store, states.kind) if states.embedded is None else None
        self._restored: frozenset[int] = frozenset()  # The ledger has no reminder of these partitions without an alarm.
        self._alarms: dict[Hashable, tuple[Key, str]] = {}
        self._has_seen_alarms = False
        self._running: set[Hashable] = set()  # These keys run a reminder of the table.
        self._turns: WeakValueDictionary[Hashable, asyncio.Lock] = WeakValueDictionary()
        self._work = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        # A node that stops needn't wait for these calls: the entity itself removes the reminder.
        work = _Alarms(self._context, self._copy, self._tag, self._call, waits_at_stop=False)
        work.noted = self._noted
        self._service.runner.add(work)
        self._task = start_task(self._look_after(), self._context.runtime.loop, context=Context())

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    def _turn(self, key: Key) -> asyncio.Lock:
        return self._turns.setdefault(key.id, asyncio.Lock())

    # --- until the kind has records -----------------------------------------------------------------------------------

    async def set(self, key: Key, name: str, at_ms: int) -> bool:
        """Return False, and do nothing, if the reminder belongs into a record."""
        if await self._layout.prefer_records():
            return False
        if not fits(alarm := (self._tag, key.term, name), MAX_KEY):
            raise ValueError(f"the kind, the key and the name of a reminder take at most {MAX_KEY} bytes together")
        async with self._turn(key):
            if self._ledger is not None:
                at_ms = await self._ledger.set(key, name, at_ms)
            await self._service.put(alarm, at_ms, at_ms)
        return True

    async def cancel(self, key: Key, name: str) -> bool:
        """Return False, and do nothing, if the reminder belongs into a record."""
        if await self._layout.prefer_records():
            return False
        async with self._turn(key):
            await self._remove(key, name, await self.time_of(key, name))
        return True

    async def cancel_all(self, key: Key) -> None:
        for name in await self.times(key):
            async with self._turn(key):
                await self._remove(key, name, await self.time_of(key, name))

    async def _remove(self, key: Key, name: str, at_ms: int | None) -> None:
        if self._ledger is not None and at_ms is not None:
            await self._ledger.remove(key, name, at_ms)
        if fits(alarm := (self._tag, key.term, name), MAX_KEY):
            await self._service.remove(alarm)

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

    async def restore(self, key: Key, name: str, at_ms: int, *, overwrites: bool) -> bool:
        """Do the same as ``set``, for a backup."""
        if await self._layout.prefer_records():
            return False
        if overwrites or (present := await self.time_of(key, name)) is None:
            return await self.set(key, name, at_ms)
        self._set_alarm((self._tag, key.term, name), present)  # an earlier restore may have failed before the alarm
        return True

    async def handle(self, key: Key, request: Any, write: Write, run: Callable[[int], Awaitable[Any]]) -> Any:
        """Answer the call of ``_call`` in the process of the key. Return the result of ``run``, if it is needed."""
        _, name, at_ms, number = request
        alarm = (self._tag, key.term, name)
        async with self._turn(key):
            if self._copy.is_outdated(alarm, number):
                return None
            stored = at_ms if self._ledger is None else (await self._ledger.times(key)).get(name)
            if await self._layout.look():
                return await self._move(key, name, stored, number, write)
            if stored != at_ms:
                return None if stored is None else await self._service.put(alarm, stored, stored)
            self._running.add(key.id)
        try:
            result = await run(at_ms)
            if not isinstance(result, Refused):
                async with self._turn(key):
                    if self._ledger is not None:
                        await self._ledger.remove(key, name, at_ms)
                    self._copy.remove_done(alarm, number)
        finally:
            self._running.discard(key.id)
        return result

    async def _call(self, alarm: Any, at_ms: Any, number: int) -> None:
        _, key, name = alarm
        owner = self._owner(Key(key).part)
        if owner not in self._service.runner.offers(self._tag):  # its ``handle_call`` would get the request
            raise unavailable(f"{owner} runs the entity, but has no handle_reminder.")
        request = (REMIND, name, at_ms, number)
        if await gen_call(GEN_CALL, entity(self._kind, key), request, None, self._context.runtime) != DONE:
            raise unavailable("The entity has not confirmed the reminder.")

    def _set_alarm(self, alarm: Any, at_ms: int) -> None:
        """An earlier alarm stays, because it may be newer than what we have read. If not, ``handle`` corrects it."""
        entry = self._copy.find(term_key(alarm))
        if entry is None or type(entry.value[1]) is not int or entry.value[1] > at_ms:
            self._copy.put(alarm, parked(at_ms, self._context.wall_ms()), at_ms)

    # --- the move -----------------------------------------------------------------------------------------------------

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
            await write(add)
            if self._ledger is not None:
                await self._ledger.remove(key, name, at_ms)
        if number is not None:
            self._copy.remove_done((self._tag, key.term, name), number)

    def _noted(self, index: Hashable) -> None:
        entry = self._copy.find(index)
        match None if entry is None else entry.key:
            case (_, term, str() as name):
                with suppress(ValueError):  # Another node has written something that is no key.
                    self._alarms[index] = Key(term), name
                self._work.set()
                if not self._has_seen_alarms:  # This cluster comes from 0.2.0, and some hosts may still be starting.
                    self._has_seen_alarms = True
                    self._layout.expect_earlier_hosts()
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
                if self._alarms and await self._layout.prefer_records():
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
        alarms, failure = list(self._alarms.values()), None
        for start in range(0, len(alarms), AT_ONCE):
            some = [(key, name) for key, name in alarms[start : start + AT_ONCE] if key.part in ours]
            moves = (self._move_unless_running(key, name) for key, name in some)
            for outcome in await asyncio.gather(self._context.sleep(0), *moves, return_exceptions=True):
                failure = failure or outcome
        if failure is not None:
            raise failure

    async def _move_unless_running(self, key: Key, name: str) -> None:
        async with self._turn(key):
            entry = self._copy.find(term_key((self._tag, key.term, name)))
            if entry is not None and key.id not in self._running:
                await self._move(key, name, await self.time_of(key, name), token(entry), partial(self._edit, key))
