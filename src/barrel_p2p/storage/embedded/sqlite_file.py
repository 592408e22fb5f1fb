"""Runs the transactions of ``file.py`` in SQLite. It opens the file, and repairs or replaces a corrupt one.

A transaction performs *orders* (reads and writes of rows), and may store the host's *record* of the roster. If SQLite
reports corruption, the indexes are rebuilt first. A host whose file is replaced begins as a new voter.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, TypeGuard

import msgspec

from barrel_p2p.disk.database import COMMIT, LOG_LENGTH, Database, Outcome, Statement
from barrel_p2p.disk.files import NO_SPACE, remedy
from barrel_p2p.disk.store import CHECKPOINT_BYTES, Store, set_note
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import ConfigError, StoreError
from barrel_p2p.storage.embedded import schema
from barrel_p2p.storage.embedded.orders import READS, Order, adds_data
from barrel_p2p.storage.embedded.roster.events import Loaded, Persist
from barrel_p2p.storage.embedded.roster.forks import Outdated
from barrel_p2p.storage.embedded.roster.messages import Record
from barrel_p2p.storage.embedded.schema import FORMAT, WITH_ROSTER
from barrel_p2p.storage.embedded.table import Batch
from barrel_p2p.storage.embedded.wire import Check, Get, Reply, failed

log = logging.getLogger("barrel_p2p.storage")

MAX_BYTES: Final = 64 << 30  # The size limit of a file, so that peers can't fill the disk: a million 64 KiB states.
CHECKPOINT_FRAMES: Final = CHECKPOINT_BYTES // 4096
RECORD: Final = "roster"  # the name of the note
REPLACED: Final = "its file was damaged"


class Result(msgspec.Struct):
    replies: list[Reply]
    error: Exception | None = None
    batch: Batch | None = None  # if the transaction has committed
    loaded: Loaded | None = None  # if it has opened the file
    is_replaced: bool = False  # That file is new, and the roster knew another one.


class SqliteFile:
    """Await each method before the next."""

    def __init__(self, context: ServiceContext, name: str) -> None:
        context.listing.require_usable(name, FORMAT)
        self.set_aside: list[str] | str = []  # The damaged files beside this one, or the text of an error.
        self._name = name
        self._disk = context.disk
        self._worker = context.disk.worker()
        self._store: Store | None = None
        self._was_loaded = False
        self._is_beyond_repair = False
        self._log_frames = 0
        self._floor = 0
        self._outdated: dict[int, Outdated] = {}  # These rows go with the record of that serial, or a later one.
        self._drops: set[int] = set()  # Likewise for all rows. A second drop would take the writes after the first.

    def is_rationed(self) -> bool:
        return self._store is not None and self._store.is_rationed

    def expect(self, record: Persist) -> None:
        """A later record may take this one's place before it is stored."""
        self._floor = record.record.floor
        if record.drops_rows:
            self._drops.add(record.serial)
        if record.sets_aside is not None:
            self._outdated[record.serial] = record.sets_aside

    async def transact(self, record: Persist | None, orders: Sequence[Order], is_spare: Callable[[], bool]) -> Result:
        """Store a record and perform orders. A file beyond repair still serves reads, unless other voters can."""
        result = await self._attempt(record, orders)
        if result.error is not None and self._store is not None and self._store.is_in_doubt:
            with suppress(StoreError):  # A flush has failed. The file must be marked, in case of a crash.
                await self._worker.run(self._store.recover)
        if self._is_corrupt(result.error) and not self._is_beyond_repair and await self._worker.run(self._reindex):
            log.error("%s. Its indexes were built again", result.error)
            result = msgspec.structs.replace(await self._attempt(record, orders), loaded=result.loaded)
        if self._is_corrupt(result.error):
            self._is_beyond_repair = True
            if is_spare() or _writes(record, orders):
                await self._worker.run(self._begin_anew, result.error)
                return Result([failed(str(result.error))] * len(orders), result.error)
        if result.loaded is not None:
            self._was_loaded = True
            self._is_beyond_repair = False
        return result

    async def scan(self) -> None:
        await self._worker.run(self._scan)

    async def close(self) -> None:
        await self._worker.run(self._close)
        self._worker.close()

    def _is_corrupt(self, error: Exception | None) -> TypeGuard[StoreError]:
        return self._store is not None and isinstance(error, StoreError) and error.corrupt

    async def _attempt(self, record: Persist | None, orders: Sequence[Order]) -> Result:
        loaded = None
        outdated = {serial: rows for serial, rows in self._outdated.items() if record and serial <= record.serial}
        drops = {serial for serial in self._drops if record and serial <= record.serial}
        notes = [] if record is None else _statements(record, outdated, drops_rows=bool(drops))
        try:
            if self._store is None:
                loaded = await self._worker.run(self._open)
                if self._was_loaded:
                    return Result([failed(REPLACED)] * len(orders), loaded=loaded, is_replaced=True)
            result = await self._run_within_room(orders, notes, writes=_writes(record, orders))
        except (StoreError, ConfigError) as error:
            return Result(await self._only_read(orders, failed(str(error))), error, loaded=loaded)
        self._drops -= drops
        for serial in outdated:
            del self._outdated[serial]
        if outdated:
            log.warning(
                "other hosts have forgotten deleted keys while this host was away, so its older states could bring "
                "such keys back. They are not merged, but set aside in %s. "
                "Query a copy of that file and its log: SELECT id, data FROM discarded",
                self._name,
            )
        result.loaded = loaded
        return result

    async def _run_within_room(self, orders: Sequence[Order], notes: Sequence[Statement], *, writes: bool) -> Result:
        """The log may be what fills the disk, so a transaction gets a second attempt."""
        store = self._store
        assert store is not None
        try:
            return await self._run(store, orders, notes, writes=writes)
        except StoreError as error:
            if error.errno not in NO_SPACE or store.reserve is None:
                raise
        await self._worker.run(store.make_room)
        return await self._run(store, orders, notes, writes=writes)

    async def _run(self, store: Store, orders: Sequence[Order], notes: Sequence[Statement], *, writes: bool) -> Result:
        if writes and self._log_frames >= CHECKPOINT_FRAMES:
            self._log_frames = 0
            await self._worker.run(store.checkpoint)
        if writes and store.needs_recovery:
            await self._worker.run(store.recover)
        if writes and store.is_rationed:  # The disk is nearly full.
            await self._worker.run(partial(store.ration, adds=any(map(adds_data, orders))))
        if writes and store.presence.is_stale:
            await self._worker.run(store.presence.refresh)
        with store.database(writes=writes) as database:
            batch = Batch(partial(self._execute, database), self._floor)
            return Result(await batch.perform(orders, *notes), batch=batch)

    async def _execute(self, database: Database, script: Sequence[Statement]) -> list[Outcome]:
        """A commit also tells the length of the log, which costs no further trip to the thread."""
        if script[-1] is not COMMIT:
            return await self._worker.execute(database, script)
        outcomes = await self._worker.execute(database, [*script, LOG_LENGTH])
        if len(outcomes) > len(script):
            ((_, self._log_frames, _),), _ = outcomes.pop()
        return outcomes

    async def _only_read(self, orders: Sequence[Order], failure: Reply) -> list[Reply]:
        """A full disk can still be read. Copies have to wait, because the record may not be on the disk."""
        replies = [failure] * len(orders)
        places = [place for place, order in enumerate(orders) if isinstance(order, (Get, Check))]
        if self._store is not None and places:
            with suppress(StoreError), self._store.database(writes=False) as database:
                batch = Batch(partial(self._worker.execute, database), self._floor)
                read = await batch.perform([orders[at] for at in places])
                for place, reply in zip(places, read, strict=True):
                    replies[place] = reply
        return replies

    # --- in a thread --------------------------------------------------------------------------------------------------

    def _scan(self) -> None:
        try:
            self.set_aside = [str(path) for path in self._disk.files_set_aside(self._name)]
        except OSError as error:
            self.set_aside = f"could not look beside {self._name}: {error.strerror}; {remedy(error.errno)}"

    def _open(self) -> Loaded:
        try:
            store = self._disk.open(self._name, FORMAT)
        finally:
            self._scan()
        try:
            store.flush_each_write()
            store.limit(MAX_BYTES)
            store.configure("secure_delete", "FAST")  # It overwrites deleted rows, at no cost in writes.
            with store.database(writes=True) as database, store.transaction():
                schema.prepare(database, store.version)
                note = store.note(RECORD)
                has_rows = schema.has_rows(database)
            if store.version < WITH_ROSTER.version:
                has_rows = True  # even without rows, because other hosts have been told to wait for this file
            with store.database(writes=True) as database:
                if store.version < FORMAT.version or database.execute("PRAGMA auto_vacuum") == [(0,)]:
                    database.execute("PRAGMA auto_vacuum = INCREMENTAL")  # It takes effect with the next line.
                    store.shrink()
            record = None if note is None else msgspec.msgpack.decode(note, type=Record)
        except (StoreError, msgspec.DecodeError) as error:
            if isinstance(error, StoreError) and not error.corrupt:
                with suppress(StoreError):
                    store.close()
                raise
            store.begin_anew(error).close()
            return self._open()
        self._disk.keep_reserve(store)
        self._store = store
        return Loaded(record, has_rows)

    def _reindex(self) -> bool:
        assert self._store is not None
        try:
            with self._store.database(writes=True) as database, self._store.transaction():
                schema.rebuild_indexes(database)
        except StoreError:
            return False
        return True

    def _begin_anew(self, error: StoreError) -> None:
        """Set a damaged file aside. This host then joins the roster as a new voter, and copies the states."""
        store = self._store
        self._store = None
        assert store is not None
        with suppress(StoreError, ConfigError):
            store.begin_anew(error).close()
        self._scan()

    def _close(self) -> None:
        try:
            if self._store is not None:
                self._store.close()
        except StoreError as error:
            log.error("%s", error)
        self._store = None


def _statements(record: Persist, outdated: dict[int, Outdated], *, drops_rows: bool) -> list[Statement]:
    """Store a record, and remove the rows that must not outlive the previous one."""
    statements = [set_note(RECORD, msgspec.msgpack.encode(record.record))]
    if drops_rows:
        statements.append(Statement("DELETE FROM states"))
    for rows in outdated.values():
        statements += schema.set_aside(rows.floor, rows.own)
    return statements


def _writes(record: Persist | None, orders: Sequence[Order]) -> bool:
    return record is not None or not READS.issuperset(map(type, orders))
