"""The reminders that entities set for themselves.

Each one is a reminder of the cluster. Its function calls the entity, which wakes it. The entity then checks that the
reminder is still the present one, runs ``handle_reminder``, and removes the reminder. So a repeated call does nothing.

The hosts of a kind with a store of its own may have no lasting disks. That store then has the truth (``Ledger``), and
the reminder of the cluster is only an alarm. A host sets the missing alarms of the partitions that it takes over.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Container
from contextvars import Context
from typing import Any, Final
from weakref import WeakValueDictionary

from barrel_p2p.cluster.reminders.kinds import ENTITY, due_ms, parked
from barrel_p2p.cluster.reminders.service import RemindersService
from barrel_p2p.cluster.reminders.timetable import advice_for
from barrel_p2p.cluster.reminders.work import Handler
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.keys import MAX_KEY, Key, ledger_kind
from barrel_p2p.entities.record.store import StateStore
from barrel_p2p.errors import BarrelError, DecodeError, Refused, StaleEpoch
from barrel_p2p.process.call import GEN_CALL, gen_call
from barrel_p2p.process.gen_server import GenServer
from barrel_p2p.process.names import entity
from barrel_p2p.process.results import Stop
from barrel_p2p.storage.contract import PARTS, Store, unavailable
from barrel_p2p.support.tasks import start_task
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.size import fits
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.reminders")

REMIND: Final = Atom("$barrel_p2p_reminder")  # the request is {REMIND, Name, AtMs, Token}
DONE: Final = Atom("$barrel_p2p_reminded")
MAX_NAME: Final = 200  # characters
MAX_NAMES: Final = 1000  # One entity has so many reminders in a ledger, whose row must fit into a state.
TAKES: Final = 5  # A change is tried so often. Only a replaced process competes for the row.
SKEW_MS: Final = 5000  # The clock of the node that rings an alarm may be so far ahead. It is not measured.
POLL_INTERVAL_S: Final = 5.0  # A host checks so often for partitions that it has taken over.


def is_reminder(request: Any) -> bool:
    return type(request) is tuple and len(request) == 4 and type(request[0]) is Atom and request[0] == REMIND


def may_remind(make: Callable[[], GenServer]) -> bool:
    """Whether the servers of a kind may have ``handle_reminder``. Nobody knows what a function will make."""
    is_class = isinstance(make, type) and issubclass(make, GenServer)
    return not is_class or getattr(make, "handle_reminder", None) is not GenServer.handle_reminder


class Ledger:
    """The reminders of one kind in its store: a row ``{Key, #{Name => AtMs}}`` for each entity that has some."""

    def __init__(self, context: ServiceContext, store: Store, kind: str) -> None:
        self._codec = context.codec
        self._store = store
        self._kind = ledger_kind(kind)
        self._turns: WeakValueDictionary[bytes, asyncio.Lock] = WeakValueDictionary()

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
        async with self._turns.setdefault(key.row(), asyncio.Lock()):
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


class OwnReminders:
    """The reminders of the entities of one kind, on one host.

    Args:
        owner: Returns the host of a partition.
    """

    def __init__(
        self,
        context: ServiceContext,
        service: RemindersService,
        states: StateStore,
        owner: Callable[[int], Atom | None],
    ) -> None:
        self._context = context
        self._service = service
        self._kind = states.kind
        self._tag = ENTITY + states.kind
        self._owner = owner
        self._ledger = Ledger(context, states.store, states.kind) if states.embedded is None else None
        self._restoring: asyncio.Task[None] | None = None

    def start(self) -> None:
        service = self._service
        # A node that stops needn't wait for these calls: the entity itself removes the reminder.
        service.runner.add(Handler(self._context, service.copy, self._tag, self._call, waits_at_stop=False))
        if self._ledger is not None:
            self._restoring = start_task(self._keep_alarms(self._ledger), self._context.runtime.loop, context=Context())

    async def close(self) -> None:
        if self._restoring is not None:
            self._restoring.cancel()
            await asyncio.wait([self._restoring])

    # --- in the process of an entity ----------------------------------------------------------------------------------

    async def set(self, server: GenServer, key: Key, name: Any, seconds: Any, *, keeps_due: bool) -> bool:
        """Return whether the reminder was set. With ``keeps_due`` it doesn't replace one that is due."""
        if not may_remind(type(server)):
            raise TypeError(f"{server._title} sets a reminder, but has no `async def handle_reminder(self, name)`")
        if not isinstance(name, str) or not 0 < len(name) <= MAX_NAME:
            raise ValueError(f"the name of a reminder is a text of 1 to {MAX_NAME} characters, not {name!r:.300}")
        if seconds.__class__ not in (int, float) or not abs(seconds) < 1e15:
            raise ValueError(f"seconds must be a finite number, not {seconds!r:.100}{advice_for(seconds)}")
        name = str(name)
        at_ms = await self._time_of(key, name) if keeps_due else None
        if at_ms is not None and at_ms <= self._context.wall_ms() + SKEW_MS:
            return False
        await self._set(key, name, self._context.wall_ms() + round(seconds * 1000))
        return True

    async def _set(self, key: Key, name: str, at_ms: int) -> None:
        if not fits(alarm := (self._tag, key.term, name), MAX_KEY):
            raise ValueError(f"the kind, the key and the name of a reminder take at most {MAX_KEY} bytes together")
        if self._ledger is not None:
            at_ms = await self._ledger.set(key, name, at_ms)
        await self._service.put(alarm, at_ms, at_ms)

    async def _time_of(self, key: Key, name: str) -> int | None:
        if self._ledger is not None:
            return (await self._ledger.times(key)).get(name)
        entry = self._service.copy.find(term_key((self._tag, key.term, name)))
        return None if entry is None else due_ms(entry)

    async def handle(self, key: Key, request: Any, callback: Callable[[str], Awaitable[Any]]) -> Any:
        """Answer the call of ``_call``. ``callback`` runs ``handle_reminder`` as the loop of a server does."""
        match request:
            case (_, str() as name, int() as at_ms, int() as token):
                alarm = (self._tag, key.term, name)
            case _:
                return Refused("this is no reminder")
        try:
            if self._service.copy.is_outdated(alarm, token):
                return DONE
            if self._ledger is not None and (stored := (await self._ledger.times(key)).get(name)) != at_ms:
                if stored is not None:
                    await self._service.put(alarm, stored, stored)
                return DONE
            result = await callback(name)
            if isinstance(result, Refused):
                return result
            if self._ledger is not None:
                await self._ledger.remove(key, name, at_ms)
        except BarrelError as error:  # of the store; it is no fault of the entity
            return Refused(str(error))
        self._service.copy.remove_done(alarm, token)
        return Stop(result.reason, DONE) if isinstance(result, Stop) else DONE

    # --- backups ------------------------------------------------------------------------------------------------------

    async def all(self) -> AsyncIterator[tuple[Any, str, int]]:
        """Yield the key, the name and the time of each reminder of the kind."""
        if self._ledger is not None:
            async for key, times in self._ledger.rows(range(PARTS), skips_damaged=False):
                for name, at_ms in times.items():
                    yield key, name, at_ms
            return
        for entry in self._service.copy.entries():
            match entry.key, entry.value[1]:
                case (self._tag, key, str() as name), int() as at_ms:
                    yield key, name, at_ms

    async def times(self, key: Key) -> dict[str, int]:
        """The names and the times of one key's reminders."""
        if self._ledger is not None:
            return await self._ledger.times(key)
        return {name: at_ms async for term, name, at_ms in self.all() if term_key(term) == key.id}

    async def restore(self, key: Key, name: str, at_ms: int, *, overwrites: bool) -> None:
        if overwrites or (present := await self._time_of(key, name)) is None:
            await self._set(key, name, at_ms)
        else:  # an earlier restore may have failed between the ledger and the alarm
            self._set_alarm((self._tag, key.term, name), present)

    # --- alarms -------------------------------------------------------------------------------------------------------

    async def _call(self, alarm: Any, at_ms: Any, token: int) -> None:
        _, key, name = alarm
        owner = self._owner(Key(key).part)
        if owner not in self._service.runner.offers(self._tag):  # its ``handle_call`` would get the request
            raise unavailable(f"{owner} runs the entity, but has no handle_reminder.")
        request = (REMIND, name, at_ms, token)
        if await gen_call(GEN_CALL, entity(self._kind, key), request, None, self._context.runtime) != DONE:
            raise unavailable("The entity has not confirmed the reminder.")

    async def _keep_alarms(self, ledger: Ledger) -> None:
        restored: frozenset[int] = frozenset()
        has_failed = False
        while True:
            await self._context.sleep(POLL_INTERVAL_S)
            ours = frozenset(part for part in range(PARTS) if self._owner(part) == self._context.name)
            restored &= ours
            try:
                if ours != restored:
                    async for key, times in ledger.rows(ours - restored, skips_damaged=True):
                        for name, at_ms in times.items():
                            self._set_alarm((self._tag, key, name), at_ms)
                restored, has_failed = ours, False
            except Exception as error:  # the store may be the user's
                if not has_failed:
                    log.warning("the reminders of %s wait until their store can be read: %r", self._kind, error)
                has_failed = True

    def _set_alarm(self, alarm: Any, at_ms: int) -> None:
        """An earlier alarm stays, because it may be newer than what we have read. If not, ``handle`` corrects it."""
        entry = self._service.copy.find(term_key(alarm))
        if entry is None or type(entry.value[1]) is not int or entry.value[1] > at_ms:
            self._service.copy.put(alarm, parked(at_ms, self._context.wall_ms()), at_ms)
