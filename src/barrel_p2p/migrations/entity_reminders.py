"""Moves the reminders of entities that 0.2.0 has stored into their records.

Each one is an entry in the cluster's *table* of reminders. With a named store, that store's *ledger* has the truth, and
the entry only repeats it. The owner of a key moves its reminders.

A move first writes the record, where a reminder of the same name wins, and then removes the old reminder. While the
migration is pending, a process moves a name before it runs or cancels it. So an interrupted move neither loses nor
doubles a reminder.

The migration ends when the table and the ledger have nothing of the kind. That is also its mark: a separate one could
outlive the restore of an old database. A host that returns late brings entries, which begin the migration again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from contextlib import aclosing, suppress
from contextvars import Context
from functools import partial
from hashlib import sha256
from typing import Any, Final
from weakref import WeakValueDictionary

from barrel_p2p.cluster.reminders.copy import Copy
from barrel_p2p.cluster.reminders.kinds import OURS, due_ms, token
from barrel_p2p.cluster.reminders.service import RemindersService
from barrel_p2p.entities.hosts.views import Views
from barrel_p2p.entities.keys import Key, stored_key
from barrel_p2p.entities.record.record import Change, Edit, Record, Reminder
from barrel_p2p.entities.record.store import StateStore
from barrel_p2p.errors import DecodeError, StaleEpoch, StateUnavailable
from barrel_p2p.storage import listing
from barrel_p2p.storage.contract import KIND, unavailable
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.support.slices import batched
from barrel_p2p.support.tables import remove_inner
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.term.keys import term_key

log = logging.getLogger("barrel_p2p.reminders")

ENTITY: Final = f"{OURS}entity:"  # The key of an entry is {ENTITY + Kind, Key, Name}.
TAKES: Final = 5  # The attempts per change. Only a replaced process competes for the row.
RETRY: Final = Backoff(0.25, 5.0)  # between two passes, while reminders are left
AT_ONCE: Final = 32  # The number of reminders moved concurrently.

Write = Callable[[Change], Awaitable[None]]


def ledger_kind(kind: str) -> str:
    """The kind under which a named store has the ledger of a kind."""
    name = f"barrel_reminders.{kind}"
    return name if KIND.fullmatch(name) else f"barrel_reminders.{sha256(kind.encode()).hexdigest()}"


class Table:
    """The entries of entities in the cluster's table. Make it before the copy is loaded.

    Attributes:
        on_entry: What to call when a kind gets an entry.
    """

    def __init__(self, copy: Copy) -> None:
        self._names: dict[str, dict[Hashable, dict[str, Key]]] = {}  # by kind and key, until they are removed
        self.on_entry: dict[str, Callable[[], None]] = {}
        copy.key_changed = self._key_changed

    def has(self, kind: str) -> bool:
        return kind in self._names

    def names(self, kind: str, key: Key) -> list[str]:
        return sorted(self._names.get(kind, {}).get(key.id, ()))

    def all(self, kind: str) -> list[tuple[Key, str]]:
        return [(key, name) for names in self._names.get(kind, {}).values() for name, key in names.items()]

    def _key_changed(self, entry_key: Any, is_live: bool) -> None:
        match entry_key:
            case (str() as tag, term, str() as name) if tag.startswith(ENTITY):
                with suppress(ValueError):  # Another node has written something that isn't a key.
                    self._record(tag.removeprefix(ENTITY), Key(term), name, is_live=is_live)

    def _record(self, kind: str, key: Key, name: str, *, is_live: bool) -> None:
        keys = self._names.setdefault(kind, {})
        if is_live:
            keys.setdefault(key.id, {})[name] = key
        elif name in keys.get(key.id, ()):
            remove_inner(keys, key.id, name)
        if not keys:
            del self._names[kind]
        elif is_live and kind in self.on_entry:
            self.on_entry[kind]()


class Ledger:
    """The reminders of one kind in its store: a row ``{Key, #{Name => AtMs}}`` for each entity that has some."""

    def __init__(self, states: StateStore) -> None:
        self._codec = states.context.codec
        self._states = states
        self._kind = ledger_kind(states.kind)

    async def rows(self) -> list[bytes]:
        async with aclosing(listing.keys(self._states.checked_store(), self._kind)) as rows:
            return [row async for row in rows]

    async def read(self, row: bytes) -> tuple[Any, dict[str, int]]:
        """The key of a row, and the times of its reminders. Raises DecodeError."""
        return self._decode(await self._states.checked_store().read(self._kind, row))

    async def remove(self, key: Key, name: str, at_ms: int) -> None:
        store = self._states.checked_store()
        for _ in range(TAKES):
            claim, data = await store.take(self._kind, key.row())
            _, times = self._decode(data)
            if times.get(name) == at_ms:
                del times[name]
            with suppress(StaleEpoch):
                if times:
                    await store.write(claim, self._codec.encode_stored((key.term, times)))
                else:
                    await store.delete(claim)
                return
        raise unavailable(f"Another process keeps changing the reminders of {key!r}, so nothing was stored.")

    async def collect(self) -> None:
        await self._states.collect(self._kind)

    def _decode(self, data: bytes | None) -> tuple[Any, dict[str, int]]:
        if not data:
            return None, {}
        key, times = self._codec.decode_stored(data)
        return key, dict(times)


class ReminderMigration:
    """Moves the reminders of one kind on one host. Until it has, it also shows them to operators."""

    def __init__(self, table: Table, service: RemindersService, states: StateStore, views: Views, edit: Edit) -> None:
        self._context = states.context
        self._table = table
        self._service = service
        self._layout = states.layout
        self._kind = states.kind
        self._owner = views.owner
        self._edit = edit
        self._ledger = Ledger(states) if states.embedded is None else None
        self._may_have_rows = self._ledger is not None  # until this host has found the ledger empty
        self._has_seen_rows = False
        self._turns: WeakValueDictionary[Hashable, asyncio.Lock] = WeakValueDictionary()
        self._once = OnceLog(log)
        self._task: asyncio.Task[None] | None = None

    @property
    def is_pending(self) -> bool:
        return self._may_have_rows or self._table.has(self._kind)

    def start(self) -> None:
        """The entities of the kind can run reminders."""
        self._service.copy.replicate()
        self._table.on_entry[self._kind] = self._begin
        self._begin()

    async def close(self) -> None:
        self._table.on_entry.pop(self._kind, None)
        await cancel_and_wait(self._task)

    def _begin(self) -> None:
        if self.is_pending and (self._task is None or self._task.done()):
            self._task = start_task(self._run(), self._context.runtime.loop, context=Context())

    # --- the move -----------------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        """Partitions may come to this host meanwhile, so it goes on until the other hosts have finished too."""
        pause_s = 0.0
        while self.is_pending:
            await self._context.sleep(pause_s)
            pause_s = RETRY.after(pause_s)
            try:
                await self._move_all(await self._ours_in_ledger() + self._ours_in_table())
            except (StateUnavailable, StaleEpoch):
                pass  # The store, and the search for due records, report an outage.
            except Exception as error:  # the store may be the user's
                self._once.warning("the reminders that 0.2.0 has kept for %s can't be moved yet: %r", self._kind, error)

    async def _ours_in_ledger(self) -> list[tuple[Key, str]]:
        if self._ledger is None or not self._may_have_rows:
            return []
        rows = await self._ledger.rows()
        if self._has_seen_rows and not rows:
            await self._ledger.collect()
        self._has_seen_rows = self._may_have_rows = bool(rows)
        found = []
        for row in rows:
            if self._is_ours(row[0]):
                try:
                    term, times = await self._ledger.read(row)
                except DecodeError as error:
                    text = "a reminder that 0.2.0 has kept for %s can't be rebuilt, so it waits: %s"
                    self._once.warning(text, self._kind, error, cause=row)
                    continue
                found += [(Key(term), name) for name in times]
        return found

    def _ours_in_table(self) -> list[tuple[Key, str]]:
        """An entry from this node's disk waits until the node knows that no other host has moved and run it since."""
        ours = [(key, name) for key, name in self._table.all(self._kind) if self._is_ours(key.part)]
        return [(key, name) for key, name in ours if not self._service.runner.holds_back(self._index(key, name))]

    def _is_ours(self, part: int) -> bool:
        return self._owner(part) == self._context.name

    async def _move_all(self, reminders: list[tuple[Key, str]]) -> None:
        failure = None
        for batch in batched(reminders, AT_ONCE):
            moves = (self.move(key, name, partial(self._edit, key)) for key, name in batch)
            for outcome in await asyncio.gather(*moves, return_exceptions=True):
                failure = failure or outcome
        if failure is not None:
            raise failure

    async def move(self, key: Key, name: str, write: Write) -> None:
        """Move the reminder of this name into the record, if there is one."""

        def add(record: Record) -> Record:
            reminder = record.reminders.get(name, Reminder(times[name]))
            return record.with_reminder(stored_key(self._context, key), name, reminder)

        async with self._turn(key):
            entry = self._service.copy.find(self._index(key, name))
            times = await self.times(key)
            if name in times:
                await self._layout.require_records()
                await write(add)
                if self._ledger is not None:
                    await self._ledger.remove(key, name, times[name])
            if entry is not None:
                self._service.copy.remove_done(entry.key, token(entry))

    def _turn(self, key: Key) -> asyncio.Lock:
        return self._turns.setdefault(key.id, asyncio.Lock())

    def _entry_key(self, key: Key, name: str) -> tuple[str, Any, str]:
        return ENTITY + self._kind, key.term, name

    def _index(self, key: Key, name: str) -> Hashable:
        return term_key(self._entry_key(key, name))

    # --- the reminders that haven't moved yet -------------------------------------------------------------------------

    async def times(self, key: Key) -> dict[str, int]:
        """The reminders of one key, with their times."""
        if self._ledger is not None and self.is_pending:
            _, times = await self._ledger.read(key.row())
            return times
        entries = {name: self._service.copy.find(self._index(key, name)) for name in self._table.names(self._kind, key)}
        return {name: due_ms(entry) for name, entry in entries.items() if entry is not None}

    async def all(self) -> AsyncIterator[tuple[Any, str, int]]:
        """Yield the key, the name and the time of each reminder of the kind."""
        if self._ledger is not None and self.is_pending:
            for row in await self._ledger.rows():
                term, times = await self._ledger.read(row)
                for name, at_ms in times.items():
                    yield term, name, at_ms
            return
        for key, name in self._table.all(self._kind):
            if (entry := self._service.copy.find(self._index(key, name))) is not None:
                yield key.term, name, due_ms(entry)

    async def cancel_all(self, key: Key) -> None:
        async with self._turn(key):
            for name, at_ms in (await self.times(key)).items():
                if self._ledger is not None:
                    await self._ledger.remove(key, name, at_ms)
                await self._service.remove(self._entry_key(key, name))


MakeMigration = Callable[[StateStore, Views, Edit], ReminderMigration]
