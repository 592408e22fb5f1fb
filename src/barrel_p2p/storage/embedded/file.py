"""The file of one kind on one host. All orders that wait share one transaction, and one flush."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.disk.database import Statement
from barrel_p2p.disk.store import Store, set_note
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import ConfigError, StoreError
from barrel_p2p.storage.embedded import schema
from barrel_p2p.storage.embedded.orders import READS, Order
from barrel_p2p.storage.embedded.roster import events
from barrel_p2p.storage.embedded.roster.events import DiskEvent
from barrel_p2p.storage.embedded.roster.forks import Outdated
from barrel_p2p.storage.embedded.roster.messages import Record
from barrel_p2p.storage.embedded.schema import FORMAT, WITH_ROSTER
from barrel_p2p.storage.embedded.table import Batch
from barrel_p2p.storage.embedded.wire import Check, Collect, Copy, Get, Reply, Write, failed
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.machine import EARLY
from barrel_p2p.support.tasks import start_task

log = logging.getLogger("barrel_p2p.storage")

MAX_BYTES: Final = 64 << 30  # The size limit of a file, so that peers can't fill the disk: a million 64 KiB states.
MAX_WAITING: Final = 65_536  # The most queued operations. Each other host keeps a few hundred in flight.
MAX_WAITING_BYTES: Final = 128 << 20  # The size limit of that queue: the full windows of 32 hosts.
HUNG_S: Final = 8.0  # The timeout of a transaction, below the default lease. Others then go on without this disk.
MAX_DAMAGED: Final = 10_000  # The most damaged keys that are tracked. Further ones are found again later.
RECORD: Final = "roster"  # the name of the note

_Callbacks = list[tuple[int, Callable[[Sequence[Reply]], None]]]  # Each has the number of its orders.


class _Outcome(Struct):
    replies: list[Reply]
    error: Exception | None = None
    batch: Batch | None = None
    loaded: events.Loaded | None = None


class StateFile:
    """Performs orders in their order. No reply is given before the record that was set earlier is on the disk.

    Args:
        tell: Gets what the roster has to know of the disk.
        describe: Returns a key as its user would write it.

    Attributes:
        unavailable_reason: Why the last write has failed, if it has.
        has_others: Other voters can stand in if the disk hangs. Its orders then fail, though they may take effect.
        is_spare: The other voters can serve every key, so a broken file is replaced even if it is only read.
        damaged: The keys whose rows are known to be damaged.
        to_restore: Those of them that are new, or that a request waits for. ``found_damage`` announces them.
        collections: It grows whenever orders that collect rows are submitted.

    Raises:
        ConfigError: A later release made the file, or it can't be read.
    """

    def __init__(
        self, context: ServiceContext, name: str, tell: Callable[[DiskEvent], None], describe: Callable[[bytes], str]
    ) -> None:
        context.disk.refuse_later(name, FORMAT)
        self.name = name
        self.unavailable_reason: str | None = None
        self.has_others = self.is_spare = False
        self.damaged: set[bytes] = set()
        self.to_restore: set[bytes] = set()
        self.found_damage: Callable[[], None] = lambda: None
        self.collections = 0
        self._floor = 0
        self._is_beyond_repair = False
        self._running: tuple[float, _Callbacks] | None = None  # The transaction: when it began, and who waits.
        self._timers = Timers(context)
        self._now = context.now
        self._hangs = False
        self._disk = context.disk
        self._loop = context.runtime.loop
        self._tell = tell
        self._describe = describe
        self._worker = context.disk.worker()
        self._store: Store | None = None
        self._record: events.Persist | None = None  # until it is on the disk
        self._outdated: list[tuple[int, Outdated]] = []  # These rows go with the record of that serial, or a later one.
        self._orders: list[Order] = []
        self._bytes = 0
        self._callbacks: _Callbacks = []
        self._busy: asyncio.Task[None] | None = None
        self._is_due = False
        self._is_closed = False
        self._was_open = False
        self._has_rows = False

    def persist(self, record: events.Persist) -> None:
        if self._record is not None and self._record.drops_rows:
            record = replace(record, drops_rows=True)
        if record.sets_aside is not None:
            self._outdated.append((record.serial, record.sets_aside))
        self._record, self._floor = record, record.record.floor
        self.wake()

    def submit(self, orders: Sequence[Order], done: Callable[[Sequence[Reply]], None]) -> None:
        if self._is_closed or self._hangs or len(self._orders) > MAX_WAITING or self._bytes > MAX_WAITING_BYTES:
            done([failed("it stops" if self._is_closed else "its disk is too slow")] * len(orders))
            return
        self._orders += orders
        self._bytes += sum(map(_size, orders))
        self.collections += Collect in map(type, orders)
        self._callbacks.append((len(orders), done))
        self.wake()

    async def perform(self, order: Order) -> Reply:
        done: asyncio.Future[Reply] = self._loop.create_future()
        self.submit([order], lambda replies: None if done.done() else done.set_result(replies[0]))
        return await done

    def wake(self) -> None:
        """Open the file if it isn't open, and do what waits."""
        self._is_due = True
        if self._busy is None and not self._is_closed:
            self._busy = start_task(self._work(), self._loop)

    def files_set_aside(self) -> list[str]:
        return [str(path) for path in self._disk.files_set_aside(self.name)]

    async def close(self) -> None:
        """Finish the orders and close the file."""
        self._is_closed = True
        if self._busy is not None:
            await self._busy
        self._timers.close()
        await self._worker.run(self._close)
        self._worker.close()

    async def _work(self) -> None:
        try:
            while self._is_due:
                self._is_due = False
                record, (orders, callbacks) = self._record, self._take_orders()
                self._running = self._now(), callbacks
                self._timers.ensure("hung", HUNG_S, self._watch)
                outcome = await self._perform(record, orders)
                if outcome.error is not None:
                    outcome = await self._recover(outcome, record, orders)
                if self._hangs:  # the roster has been told of a failure, and writes its record again
                    self._hangs, record = False, None
                if outcome.loaded is not None and self._was_open:
                    # The file was replaced. What waits was meant for the voter that it was before.
                    later, more = self._take_orders()
                    outcome.replies += [failed("its file was damaged")] * len(later)
                    callbacks += more
                self._report(record, outcome)
                start = 0
                for count, done in callbacks:
                    done(outcome.replies[start : start + count])
                    start += count
        finally:
            self._busy = self._running = None

    def _watch(self) -> None:
        """Give up a transaction that hangs. One timer serves all transactions."""
        if self._running is None:
            return
        began, callbacks = self._running
        left = began + HUNG_S - self._now() if self.has_others else HUNG_S
        if left > EARLY:
            self._timers.start("hung", left, self._watch)
            return
        self._hangs = True
        waiting, callbacks[:] = callbacks + self._take_orders()[1], []
        self._report(None, _Outcome([], StoreError(f"the disk of {self.name} has not answered for {HUNG_S:g} s")))
        for count, done in waiting:
            done([failed("its disk is too slow")] * count)

    def _take_orders(self) -> tuple[list[Order], _Callbacks]:
        taken = self._orders, self._callbacks
        self._orders, self._callbacks, self._bytes = [], [], 0
        return taken

    def _report(self, record: events.Persist | None, outcome: _Outcome) -> None:
        if outcome.error is not None:
            if str(outcome.error) != self.unavailable_reason:
                log.error("%s", outcome.error)
            self.unavailable_reason = str(outcome.error)
            self._tell(events.DiskFailed())
        if outcome.loaded is not None:
            self._was_open, self._is_beyond_repair = True, False
            self.damaged.clear()
            self._record, self._has_rows, self.unavailable_reason = None, outcome.loaded.has_rows, None
            self._tell(outcome.loaded)
        elif outcome.error is None and record is not None:
            self._record, self.unavailable_reason = None if self._record is record else self._record, None
            self._tell(events.Stored(record.serial))
        if outcome.batch is None:
            return
        if outcome.batch.rows.has_written and not self._has_rows:
            self._has_rows = True
            self._tell(events.RowsWritten())
        self._note_damage(outcome.batch)
        for key, version in outcome.batch.discarded:
            log.error(
                "%s had two histories, and the shorter one is discarded. Its last state is kept in %s: "
                "SELECT data FROM discarded WHERE id = x'%s' AND version = x'%s'",
                *(self._describe(key), self.name, key.hex(), version.hex()),
            )

    def _note_damage(self, batch: Batch) -> None:
        if self.damaged:
            self.damaged -= batch.rows.whole - batch.rows.damaged
        if not batch.rows.damaged:
            return
        if new := sorted(batch.rows.damaged - self.damaged)[: MAX_DAMAGED - len(self.damaged)]:
            text = "%s has damaged rows (%d), such as that of %s. Other hosts' copies will replace them"
            log.error(text, self.name, len(new), self._describe(new[0]))
        self.damaged.update(new)
        self.to_restore.update(new, self.damaged.intersection(batch.blocked))
        self.found_damage()

    async def _recover(self, outcome: _Outcome, record: events.Persist | None, orders: Sequence[Order]) -> _Outcome:
        """If a transaction has failed because the file is corrupt, repair or replace the file."""
        error = outcome.error
        if self._store is None or not (isinstance(error, StoreError) and error.corrupt):
            return outcome
        if not self._is_beyond_repair and await self._worker.run(self._mend):
            log.error("%s. Its indexes were built again", error)
            loaded, outcome = outcome.loaded, await self._perform(record, orders)
            outcome.loaded, error = loaded, outcome.error
            if not (isinstance(error, StoreError) and error.corrupt):
                return outcome
        self._is_beyond_repair = True
        if self.is_spare or record is not None or not READS.issuperset(map(type, orders)):
            return await self._worker.run(self._begin_anew, error, len(orders))
        return outcome

    async def _perform(self, record: events.Persist | None, orders: Sequence[Order]) -> _Outcome:
        loaded, notes, outdated = None, [], []
        if record is not None:
            notes.append(set_note(RECORD, msgspec.msgpack.encode(record.record)))
            notes += [Statement("DELETE FROM states")] if record.drops_rows else []
            outdated = [rows for serial, rows in self._outdated if serial <= record.serial]
            notes += [statement for rows in outdated for statement in schema.set_aside(rows.floor, rows.own)]
        writes = record is not None or not READS.issuperset(map(type, orders))
        try:
            if self._store is None:
                loaded = await self._worker.run(self._open)
                if self._was_open:
                    return _Outcome([failed("its file was damaged")] * len(orders), loaded=loaded)
            assert self._store is not None
            with self._store.database(writes=writes) as database:
                batch = Batch(partial(self._worker.execute, database), self._floor)
                replies = await batch.perform(orders, *notes)
            if outdated:
                del self._outdated[: len(outdated)]
                log.warning(
                    "other hosts have forgotten deleted keys while this host was away, so its older states could bring "
                    "such keys back. They are not merged, but set aside in %s: SELECT id, data FROM discarded",
                    self.name,
                )
            return _Outcome(replies, batch=batch, loaded=loaded)
        except (StoreError, ConfigError) as error:
            return _Outcome(await self._only_read(orders, failed(str(error))), error, loaded=loaded)

    async def _only_read(self, orders: Sequence[Order], failure: Reply) -> list[Reply]:
        """A full disk can still be read. Copies have to wait, because the record may not be on the disk."""
        replies = [failure] * len(orders)
        places = [place for place, order in enumerate(orders) if isinstance(order, (Get, Check))]
        if self._store is not None and places:
            with contextlib.suppress(StoreError), self._store.database(writes=False) as database:
                batch = Batch(partial(self._worker.execute, database), self._floor)
                read = await batch.perform([orders[at] for at in places])
                for place, reply in zip(places, read, strict=True):
                    replies[place] = reply
        return replies

    # --- in a thread --------------------------------------------------------------------------------------------------

    def _open(self) -> events.Loaded:
        store = self._disk.open(self.name, FORMAT)
        try:
            store.flush_each_write()
            store.limit(MAX_BYTES)
            with store.database(writes=True) as database, store.transaction():
                database.execute("PRAGMA secure_delete = FAST")  # It overwrites deleted rows, at no cost in writes.
                schema.prepare(database, store.version)
                note, has_rows = store.note(RECORD), schema.has_rows(database)
            if store.version < WITH_ROSTER.version:
                has_rows = True  # even without rows, because other hosts have been told to wait for this file
            with store.database(writes=True) as database:
                if store.version < FORMAT.version or database.execute("PRAGMA auto_vacuum") == [(0,)]:
                    database.execute("PRAGMA auto_vacuum = INCREMENTAL")  # It takes effect with the next line.
                    store.shrink()
            record = None if note is None else msgspec.msgpack.decode(note, type=Record)
        except (StoreError, msgspec.DecodeError) as error:
            if isinstance(error, StoreError) and not error.corrupt:
                with contextlib.suppress(StoreError):
                    store.close()
                raise
            store.begin_anew(error).close()
            return self._open()
        self._store = store
        return events.Loaded(record, has_rows)

    def _mend(self) -> bool:
        assert self._store is not None
        try:
            with self._store.database(writes=True) as database, self._store.transaction():
                schema.mend(database)
        except StoreError:
            return False
        return True

    def _begin_anew(self, error: StoreError, count: int) -> _Outcome:
        """Set a damaged file aside. This host then joins the roster as a new voter, and copies the states."""
        store, self._store = self._store, None
        assert store is not None
        with contextlib.suppress(StoreError, ConfigError):
            store.begin_anew(error).close()
        return _Outcome([failed(str(error))] * count, error)

    def _close(self) -> None:
        store, self._store = self._store, None
        try:
            if store is not None:
                store.close()
        except StoreError as error:
            log.error("%s", error)


def _size(order: Order) -> int:
    """The bytes of an order that another host can make large."""
    if isinstance(order, Write):
        return len(order.data)
    return sum(map(len, order.keys)) if isinstance(order, Copy) else 0
