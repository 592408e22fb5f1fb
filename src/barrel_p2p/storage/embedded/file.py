"""The file of one kind on one host. All orders that wait share one transaction, and one flush."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, TypeGuard

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.disk.database import COMMIT, LOG_LENGTH, Database, Outcome, Statement
from barrel_p2p.disk.files import NO_SPACE, remedy
from barrel_p2p.disk.store import CHECKPOINT_BYTES, Store, set_note
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import ConfigError, StoreError
from barrel_p2p.storage.embedded import schema
from barrel_p2p.storage.embedded.orders import READS, Order, adds_data
from barrel_p2p.storage.embedded.roster import events
from barrel_p2p.storage.embedded.roster.events import DiskEvent
from barrel_p2p.storage.embedded.roster.forks import Outdated
from barrel_p2p.storage.embedded.roster.messages import Record
from barrel_p2p.storage.embedded.schema import FORMAT, WITH_ROSTER
from barrel_p2p.storage.embedded.table import Batch
from barrel_p2p.storage.embedded.wire import Check, Collect, Copy, Get, Reply, Write, failed
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.futures import set_result
from barrel_p2p.support.machine import EARLY
from barrel_p2p.support.tasks import start_task

log = logging.getLogger("barrel_p2p.storage")

MAX_BYTES: Final = 64 << 30  # The size limit of a file, so that peers can't fill the disk: a million 64 KiB states.
MAX_WAITING: Final = 65_536  # The most queued operations. Each other host keeps a few hundred in flight.
MAX_WAITING_BYTES: Final = 128 << 20  # The size limit of that queue: the full windows of 32 hosts.
WATCH_S: Final = 1.0  # At most this much of a pause of the host counts against its disk.
LATE_S: Final = 0.5  # A transaction is late if a check finds it older. The start of a key then does without it.
HUNG_S: Final = 8.0  # The timeout of a transaction, below the default lease. Others then go on without this disk.
SCAN_S: Final = 1.0  # The time between two scans for damaged files, while somebody asks for them.
MAX_DAMAGED: Final = 10_000  # The most damaged keys that are tracked. Further ones are found again later.
CHECKPOINT_FRAMES: Final = CHECKPOINT_BYTES // 4096
TOO_SLOW: Final = "its disk is too slow"
RECORD: Final = "roster"  # the name of the note


class _Caller(Struct):
    """It waits for the replies to ``count`` consecutive orders."""

    count: int
    done: Callable[[Sequence[Reply]], None]


class _Queue(Struct):
    """The orders of one transaction. ``size`` is in bytes."""

    orders: list[Order] = []
    callers: list[_Caller] = []
    size: int = 0

    def is_full(self) -> bool:
        return len(self.orders) > MAX_WAITING or self.size > MAX_WAITING_BYTES

    def answer(self, replies: Sequence[Reply]) -> None:
        start = 0
        for caller in self.callers:
            caller.done(replies[start : start + caller.count])
            start += caller.count

    def split_off_saves(self) -> tuple[_Queue, _Queue]:
        """Return the saves and the other orders. Saves come from the network, so they have no place in the order."""
        saves, others = _Queue(), _Queue()
        places: tuple[list[int], list[int]] = [], []
        replies: dict[int, Reply] = {}

        def collect(own: list[int], given: Sequence[Reply]) -> None:
            replies.update(zip(own, given, strict=True))
            if len(replies) == len(self.orders):
                self.answer([replies[place] for place in range(len(replies))])

        for place, order in enumerate(self.orders):
            places[not _is_save(order)].append(place)
        for part, own in zip((saves, others), places, strict=True):
            part.orders = [self.orders[place] for place in own]
            part.size = sum(map(_size, part.orders))
            part.callers = [_Caller(len(own), partial(collect, own))] if own else []
        return saves, others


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
        context.listing.require_usable(name, FORMAT)
        self.name = name
        self.unavailable_reason: str | None = None
        self.has_others = False
        self.is_spare = False
        self.damaged: set[bytes] = set()
        self.to_restore: set[bytes] = set()
        self.found_damage: Callable[[], None] = lambda: None
        self.collections = 0
        self._floor = 0
        self._is_beyond_repair = False
        self._running: _Queue | None = None
        self._running_since = 0.0
        self._watch_at = 0.0
        self._timers = Timers(context)
        self._now = context.now
        self._is_late = False
        self._optional_reads: dict[asyncio.Future[Reply], None] = {}  # of ``read_unless_late``, while it waits
        self._hangs = False
        self._disk = context.disk
        self._loop = context.runtime.loop
        self._tell = tell
        self._describe = describe
        self._worker = context.disk.worker()
        self._store: Store | None = None
        self._record: events.Persist | None = None  # until it is on the disk
        self._outdated: dict[int, Outdated] = {}  # These rows go with the record of that serial, or a later one.
        self._queue = _Queue()
        self._busy: asyncio.Task[None] | None = None
        self._is_due = False
        self._is_closed = False
        self._was_open = False
        self._has_rows = False
        self._log_frames = 0
        self._set_aside: list[str] | str = []  # or the text of an error
        self._is_scan_due = False

    def persist(self, record: events.Persist) -> None:
        if self._record is not None and self._record.drops_rows:
            record = replace(record, drops_rows=True)
        if record.sets_aside is not None:
            self._outdated[record.serial] = record.sets_aside
        self._record = record
        self._floor = record.record.floor
        self.wake()

    def submit(self, orders: Sequence[Order], done: Callable[[Sequence[Reply]], None]) -> None:
        if self._is_closed or self._hangs or self._queue.is_full():
            reason = "it stops" if self._is_closed else TOO_SLOW
            done([failed(reason)] * len(orders))
            return
        self._queue.orders += orders
        self._queue.size += sum(map(_size, orders))
        self._queue.callers.append(_Caller(len(orders), done))
        if Collect in map(type, orders):
            self.collections += 1
        self.wake()

    async def perform(self, order: Order) -> Reply:
        done: asyncio.Future[Reply] = self._loop.create_future()
        self.submit([order], lambda replies: set_result(done, replies[0]))
        return await done

    async def read_unless_late(self, order: Order) -> Reply:
        """Perform a read that other replicas can answer too. It fails long before the disk counts as hung."""
        if self._is_late:
            return failed(TOO_SLOW)
        done: asyncio.Future[Reply] = self._loop.create_future()
        self._optional_reads[done] = None
        try:
            self.submit([order], lambda replies: set_result(done, replies[0]))
            return await done
        finally:
            del self._optional_reads[done]

    def wake(self) -> None:
        """Open the file if it isn't open, and do what waits."""
        self._is_due = True
        if self._busy is None and not self._is_closed:
            self._busy = start_task(self._work(), self._loop)

    def files_set_aside(self) -> list[str]:
        """As of the last scan, which each opening makes. Raises StoreError if the directory couldn't be read."""
        if self._set_aside and not self._is_scan_due:  # An operator may have removed the files, or fixed the disk.
            self._is_scan_due = True
            self._timers.start("scan", SCAN_S, self.wake)
        if isinstance(self._set_aside, str):
            raise StoreError(self._set_aside)
        return self._set_aside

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
                await self._transact(self._record, self._next_queue())
                if self._is_scan_due and "scan" not in self._timers:
                    self._running = None
                    await self._worker.run(self._scan_for_damaged_files)
                    self._is_scan_due = False
        finally:
            self._busy = None
            self._running = None

    async def _transact(self, record: events.Persist | None, queue: _Queue) -> None:
        self._running = queue
        self._running_since = self._now()
        if "hung" not in self._timers:
            self._watch_in(WATCH_S)
        outcome = await self._perform(record, queue.orders)
        if outcome.error is not None:
            outcome = await self._recover(outcome, record, queue.orders)
        self._is_late = False
        if self._hangs:  # the roster has been told of a failure, and writes its record again
            self._hangs = False
            record = None
        if outcome.loaded is not None and self._was_open:
            # The file was replaced. What waits was meant for the voter that it was before.
            later = self._take_queue()
            outcome.replies += [failed("its file was damaged")] * len(later.orders)
            queue.callers += later.callers
        self._report(record, outcome)
        queue.answer(outcome.replies)

    def _watch_in(self, seconds: float) -> None:
        self._watch_at = self._now() + seconds
        self._timers.start("hung", seconds, self._watch)

    def _watch(self) -> None:
        """Give up a transaction that hangs. One timer serves all transactions.

        The time by which the timer is late doesn't count, because the disk's thread may have been paused too.
        """
        if self._running is None:
            return
        self._running_since += self._now() - max(self._watch_at, self._running_since)
        left = self._running_since + HUNG_S - self._now() if self.has_others else HUNG_S
        if HUNG_S - left > LATE_S:
            self._is_late = True
            for done in self._optional_reads:
                set_result(done, failed(TOO_SLOW))
        if left > EARLY:
            self._watch_in(min(left, WATCH_S))
            return
        self._hangs = True
        waiting = self._running.callers + self._take_queue().callers
        self._running.callers.clear()
        error = StoreError(f"the disk of {self.name} has not answered for {HUNG_S:g} s")
        self._report(None, _Outcome([], error))
        for caller in waiting:
            caller.done([failed(TOO_SLOW)] * caller.count)

    def _next_queue(self) -> _Queue:
        """On a full disk, saves get a transaction of their own. Else their failure would fail each deletion too."""
        queue = self._take_queue()
        if self._store is None or not self._store.is_rationed or len(set(map(_is_save, queue.orders))) < 2:
            return queue
        saves, others = queue.split_off_saves()
        first, self._queue = (saves, others) if _is_save(queue.orders[0]) else (others, saves)
        self._is_due = True
        return first

    def _take_queue(self) -> _Queue:
        taken = self._queue
        self._queue = _Queue()
        return taken

    def _report(self, record: events.Persist | None, outcome: _Outcome) -> None:
        if outcome.error is not None:
            if str(outcome.error) != self.unavailable_reason:
                log.error("%s", outcome.error)
            self.unavailable_reason = str(outcome.error)
            self._tell(events.DiskFailed())
        if outcome.loaded is not None:
            self._was_open = True
            self._is_beyond_repair = False
            self.damaged.clear()
            self._record = None
            self._has_rows = outcome.loaded.has_rows
            self.unavailable_reason = None
            self._tell(outcome.loaded)
        elif outcome.error is None and record is not None:
            if self._record is record:
                self._record = None
            self.unavailable_reason = None
            self._tell(events.Stored(record.serial))
        if outcome.batch is not None:
            self._report_rows(outcome.batch)

    def _report_rows(self, batch: Batch) -> None:
        if batch.rows.has_written and not self._has_rows:
            self._has_rows = True
            self._tell(events.RowsWritten())
        self._record_damage(batch)
        for key, version in batch.discarded:
            log.error(
                "%s had two histories, and the shorter one is discarded. Its last state is kept in %s. "
                "Query a copy of that file and its log: "
                "SELECT data FROM discarded WHERE id = x'%s' AND version = x'%s'",
                self._describe(key),
                self.name,
                key.hex(),
                version.hex(),
            )

    def _record_damage(self, batch: Batch) -> None:
        if self.damaged:
            self.damaged -= batch.rows.whole - batch.rows.damaged
        if not batch.rows.damaged:
            return
        room = MAX_DAMAGED - len(self.damaged)
        new = sorted(batch.rows.damaged - self.damaged)[:room]
        if new:
            text = "%s has damaged rows (%d), such as that of %s. Other hosts' copies will replace them"
            log.error(text, self.name, len(new), self._describe(new[0]))
        self.damaged.update(new)
        self.to_restore.update(new, self.damaged.intersection(batch.blocked))
        self.found_damage()

    async def _recover(self, outcome: _Outcome, record: events.Persist | None, orders: Sequence[Order]) -> _Outcome:
        """If a transaction has failed because a flush has, or because the file is corrupt, repair or replace it."""
        error = outcome.error
        if self._store is not None and self._store.is_in_doubt:  # A failed file must be marked, in case of a crash.
            with contextlib.suppress(StoreError):
                await self._worker.run(self._store.recover)
        if self._store is None or not _is_corruption(error):
            return outcome
        if not self._is_beyond_repair and await self._worker.run(self._mend):
            log.error("%s. Its indexes were built again", error)
            loaded = outcome.loaded
            outcome = await self._perform(record, orders)
            outcome.loaded = loaded
            error = outcome.error
            if not _is_corruption(error):
                return outcome
        self._is_beyond_repair = True
        if self.is_spare or _writes(record, orders):
            return await self._worker.run(self._begin_anew, error, len(orders))
        return outcome

    async def _perform(self, record: events.Persist | None, orders: Sequence[Order]) -> _Outcome:
        loaded = None
        notes = []
        outdated = {}
        if record is not None:
            outdated = {serial: rows for serial, rows in self._outdated.items() if serial <= record.serial}
            notes = _statements(record, outdated.values())
        writes = _writes(record, orders)
        try:
            if self._store is None:
                loaded = await self._worker.run(self._open)
                if self._was_open:
                    return _Outcome([failed("its file was damaged")] * len(orders), loaded=loaded)
            batch, replies = await self._run_within_room(orders, notes, writes=writes)
            if outdated:
                for serial in outdated:
                    del self._outdated[serial]
                log.warning(
                    "other hosts have forgotten deleted keys while this host was away, so its older states could bring "
                    "such keys back. They are not merged, but set aside in %s. "
                    "Query a copy of that file and its log: SELECT id, data FROM discarded",
                    self.name,
                )
            return _Outcome(replies, batch=batch, loaded=loaded)
        except (StoreError, ConfigError) as error:
            replies = await self._only_read(orders, failed(str(error)))
            return _Outcome(replies, error, loaded=loaded)

    async def _run_within_room(
        self, orders: Sequence[Order], notes: Sequence[Statement], *, writes: bool
    ) -> tuple[Batch, list[Reply]]:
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

    async def _run(
        self, store: Store, orders: Sequence[Order], notes: Sequence[Statement], *, writes: bool
    ) -> tuple[Batch, list[Reply]]:
        if writes and self._log_frames >= CHECKPOINT_FRAMES:
            self._log_frames = 0
            await self._worker.run(store.checkpoint)
        if writes and store.needs_recovery:
            await self._worker.run(store.recover)
        if writes and store.is_rationed:
            await self._worker.run(partial(store.ration, adds=any(map(adds_data, orders))))
        if writes and store.presence.is_stale:
            await self._worker.run(store.presence.refresh)
        with store.database(writes=writes) as database:
            batch = Batch(partial(self._execute, database), self._floor)
            return batch, await batch.perform(orders, *notes)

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
            with contextlib.suppress(StoreError), self._store.database(writes=False) as database:
                batch = Batch(partial(self._worker.execute, database), self._floor)
                read = await batch.perform([orders[at] for at in places])
                for place, reply in zip(places, read, strict=True):
                    replies[place] = reply
        return replies

    # --- in a thread --------------------------------------------------------------------------------------------------

    def _scan_for_damaged_files(self) -> None:
        try:
            self._set_aside = [str(path) for path in self._disk.files_set_aside(self.name)]
        except OSError as error:
            self._set_aside = f"could not look beside {self.name}: {error.strerror}; {remedy(error.errno)}"

    def _open(self) -> events.Loaded:
        try:
            store = self._disk.open(self.name, FORMAT)
        finally:
            self._scan_for_damaged_files()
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
                with contextlib.suppress(StoreError):
                    store.close()
                raise
            store.begin_anew(error).close()
            return self._open()
        self._disk.keep_reserve(store)
        self._store = store
        return events.Loaded(record, has_rows)

    def _mend(self) -> bool:
        assert self._store is not None
        try:
            with self._store.database(writes=True) as database, self._store.transaction():
                schema.rebuild_indexes(database)
        except StoreError:
            return False
        return True

    def _begin_anew(self, error: StoreError, count: int) -> _Outcome:
        """Set a damaged file aside. This host then joins the roster as a new voter, and copies the states."""
        store = self._store
        self._store = None
        assert store is not None
        with contextlib.suppress(StoreError, ConfigError):
            store.begin_anew(error).close()
        self._scan_for_damaged_files()
        return _Outcome([failed(str(error))] * count, error)

    def _close(self) -> None:
        store = self._store
        self._store = None
        try:
            if store is not None:
                store.close()
        except StoreError as error:
            log.error("%s", error)


def _statements(record: events.Persist, outdated: Iterable[Outdated]) -> list[Statement]:
    """Store a record, and remove the rows that must not outlive the previous one."""
    statements = [set_note(RECORD, msgspec.msgpack.encode(record.record))]
    if record.drops_rows:
        statements.append(Statement("DELETE FROM states"))
    for rows in outdated:
        statements += schema.set_aside(rows.floor, rows.own)
    return statements


def _writes(record: events.Persist | None, orders: Sequence[Order]) -> bool:
    return record is not None or not READS.issuperset(map(type, orders))


def _is_save(order: Order) -> bool:
    return isinstance(order, Write) and adds_data(order)


def _is_corruption(error: Exception | None) -> TypeGuard[StoreError]:
    return isinstance(error, StoreError) and error.corrupt


def _size(order: Order) -> int:
    """The bytes of an order that another host can make large."""
    if isinstance(order, Write):
        return len(order.data)
    if isinstance(order, Copy):
        return sum(map(len, order.keys))
    return 0
