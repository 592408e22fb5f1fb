"""The file of one kind on one host. All orders that wait share one transaction, and one flush.

The *roster* lists the *voters*: the hosts that hold the kind's states. ``tell`` reports to this host's machine for it.
An *order* is one read or write of rows. The *record* is what the host must remember of the roster, such as its votes.

The first transaction opens the file, and *loads* its record. A file that is beyond repair is set aside, and the next
transaction loads an empty one. The file is then *replaced*: the host has lost its votes and rows, and is a new voter.

One transaction runs at a time, in ``sqlite_file.py``. A disk may hang, so a timer watches the transaction's age::

    IDLE --begin--> RUNNING --LATE_S--> LATE --HUNG_S--> HUNG        Each returns to IDLE when the disk answers.

Invariant: an order takes effect only with the roster's record that was set before it, or with a later one.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from enum import Enum, auto
from typing import Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import StoreError
from barrel_p2p.storage.embedded.orders import Order, Queue
from barrel_p2p.storage.embedded.roster.events import DiskEvent, DiskFailed, Loaded, Persist, RowsWritten, Stored
from barrel_p2p.storage.embedded.sqlite_file import REPLACED, Result, SqliteFile
from barrel_p2p.storage.embedded.table import Batch
from barrel_p2p.storage.embedded.wire import Collect, Reply, failed
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.futures import set_result
from barrel_p2p.support.machine import EARLY
from barrel_p2p.support.tasks import start_task

log = logging.getLogger("barrel_p2p.storage")

WATCH_S: Final = 1.0  # At most this much of a pause of the host counts against its disk.
LATE_S: Final = 0.5  # A transaction is late if a check finds it older. The start of a key then does without it.
HUNG_S: Final = 8.0  # The timeout of a transaction, below the default lease. Others then go on without this disk.
SCAN_S: Final = 1.0  # The time between two scans for damaged files, while somebody asks for them.
MAX_DAMAGED: Final = 10_000  # The most damaged keys that are tracked. Further ones are found again later.
TOO_SLOW: Final = "its disk is too slow"


class State(Enum):
    IDLE = auto()  # No transaction runs.
    RUNNING = auto()  # New orders wait for the next transaction.
    LATE = auto()  # The same, but reads that other replicas can answer fail at once.
    HUNG = auto()  # All orders fail at once. Those of the running transaction may still take effect.


class Damage:
    """The damaged rows of a file. ``describe`` returns a key as its user would write it."""

    def __init__(self, name: str, describe: Callable[[bytes], str]) -> None:
        self.keys: set[bytes] = set()
        self.to_restore: set[bytes] = set()  # The keys that are new, or that a request waits for.
        self.found: Callable[[], None] = lambda: None  # It announces them.
        self._name = name
        self._describe = describe

    def learn_from(self, batch: Batch) -> None:
        if self.keys:
            self.keys -= batch.rows.whole - batch.rows.damaged
        if batch.rows.damaged:
            room = MAX_DAMAGED - len(self.keys)
            if new := sorted(batch.rows.damaged - self.keys)[:room]:
                text = "%s has damaged rows (%d), such as that of %s. Other hosts' copies will replace them"
                log.error(text, self._name, len(new), self._describe(new[0]))
            self.keys.update(new)
            self.to_restore.update(new, self.keys.intersection(batch.blocked))
            self.found()
        for key, version in batch.discarded:
            text = (
                "%s had two histories, and the shorter one is discarded. Its last state is kept in %s. Query a copy "
                "of that file and its log: SELECT data FROM discarded WHERE id = x'%s' AND version = x'%s'"
            )
            log.error(text, self._describe(key), self._name, key.hex(), version.hex())


class StateFile:
    """Performs orders in their order, and tells the roster about the disk. Raises ConfigError for an unusable file."""

    def __init__(
        self, context: ServiceContext, name: str, tell: Callable[[DiskEvent], None], describe: Callable[[bytes], str]
    ) -> None:
        self.name = name
        self.damage = Damage(name, describe)
        self.unavailable_reason: str | None = None  # Why the last write has failed, if it has.
        self.has_others = False  # Other voters can stand in. Without them, no transaction becomes late or hung.
        self.is_spare = False  # They can serve every key, so a corrupt file is replaced even if it is only read.
        self.collections = 0  # It grows whenever orders that collect rows are submitted.
        self._context = context
        self._tell = tell
        self._file = SqliteFile(context, name)
        self._timers = Timers(context)
        self._has_rows = False  # as far as the roster knows
        # What waits for the disk:
        self._queue = Queue()
        self._record: Persist | None = None
        self._optional_reads: dict[asyncio.Future[Reply], None] = {}
        self._is_scan_due = False
        # The task that runs the transactions, and its present one:
        self._task: asyncio.Task[None] | None = None
        self._is_due = False
        self._is_closed = False
        self._state = State.IDLE
        self._running = Queue()
        self._running_since = 0.0

    def persist(self, record: Persist) -> None:
        self._record = record
        self._file.expect(record)
        self.wake()

    def submit(self, orders: Sequence[Order], done: Callable[[Sequence[Reply]], None]) -> None:
        if self._is_closed or self._state is State.HUNG or self._queue.is_full():
            done([failed("it stops" if self._is_closed else TOO_SLOW)] * len(orders))
            return
        self._queue.add(orders, done)
        if Collect in map(type, orders):
            self.collections += 1
        self.wake()

    async def perform(self, order: Order) -> Reply:
        return await self._submit_one(order)

    async def read_unless_late(self, order: Order) -> Reply:
        """Perform a read that other replicas can answer too. It fails long before the disk counts as hung."""
        if self._state in (State.LATE, State.HUNG):
            return failed(TOO_SLOW)
        done = self._submit_one(order)
        self._optional_reads[done] = None
        try:
            return await done
        finally:
            del self._optional_reads[done]

    def wake(self) -> None:
        """Open the file if it isn't open, and do what waits."""
        self._is_due = True
        if self._task is None and not self._is_closed:
            self._task = start_task(self._work(), self._context.runtime.loop)

    def files_set_aside(self) -> list[str]:
        """As of the last scan, which each opening makes. Raises StoreError if the directory couldn't be read."""
        found = self._file.set_aside
        if found and not self._is_scan_due:  # An operator may have removed the files, or fixed the disk.
            self._is_scan_due = True
            self._timers.start("scan", SCAN_S, self.wake)
        if isinstance(found, str):
            raise StoreError(found)
        return found

    async def close(self) -> None:
        """Finish the orders and close the file."""
        self._is_closed = True
        if self._task is not None:
            await self._task
        self._timers.close()
        await self._file.close()

    def _submit_one(self, order: Order) -> asyncio.Future[Reply]:
        done: asyncio.Future[Reply] = self._context.runtime.loop.create_future()
        self.submit([order], lambda replies: set_result(done, replies[0]))
        return done

    async def _work(self) -> None:
        try:
            while self._is_due:
                self._is_due = False
                record = self._record
                self._become_running()
                result = await self._file.transact(record, self._running.orders, lambda: self.is_spare)
                self._become_idle(record, result)
                if self._is_scan_due and "scan" not in self._timers:
                    await self._file.scan()
                    self._is_scan_due = False
        finally:
            self._task = None
            self._state = State.IDLE

    def _take_queue(self) -> Queue:
        taken = self._queue
        self._queue = Queue()
        return taken

    # --- transitions --------------------------------------------------------------------------------------------------

    def _become_running(self) -> None:
        """On a full disk, saves get a transaction of their own. Else their failure would fail each deletion too."""
        self._state = State.RUNNING
        self._running_since = self._context.now()
        self._running = self._take_queue()
        if self._file.is_rationed() and len(parts := self._running.split_off_saves()) == 2:
            self._running, self._queue = parts
            self._is_due = True
        self._timers.ensure("watch", WATCH_S, self._watch, self._running_since + WATCH_S)

    def _watch(self, planned_at: float) -> None:
        """One timer serves all transactions. Its own delay doesn't count: the disk's thread may have paused too."""
        if self._state is State.IDLE:
            return
        now = self._context.now()
        age_s = max(planned_at - self._running_since, 0.0)
        self._running_since = now - age_s  # Move the start by the timer's delay, so later checks leave it out too.
        if self.has_others and age_s > LATE_S:
            self._become_late()
        if self.has_others and age_s >= HUNG_S - EARLY:
            self._become_hung()
        else:
            wait_s = min(HUNG_S - age_s, WATCH_S) if self.has_others else WATCH_S
            self._timers.start("watch", wait_s, self._watch, now + wait_s)

    def _become_late(self) -> None:
        self._state = State.LATE
        for done in self._optional_reads:
            set_result(done, failed(TOO_SLOW))

    def _become_hung(self) -> None:
        self._state = State.HUNG
        self._report_failure(f"the disk of {self.name} has not answered for {HUNG_S:g} s")
        self._running.fail(TOO_SLOW)
        self._take_queue().fail(TOO_SLOW)

    def _become_idle(self, record: Persist | None, result: Result) -> None:
        """The roster hears of the result before any caller does."""
        was_hung = self._state is State.HUNG  # The roster has then been told of a failure, and writes its record again.
        self._state = State.IDLE
        stale = self._take_queue() if result.is_replaced else Queue()  # These orders count on the rows of the old file.
        if result.error is not None:
            self._report_failure(str(result.error))
        if result.loaded is not None:
            self._report_loaded(result.loaded)
        elif result.error is None and record is not None and not was_hung:
            self._report_stored(record)
        if result.batch is not None:
            self._report_rows(result.batch)
        self._running.answer(result.replies)
        self._running = Queue()
        stale.fail(REPLACED)

    # --- what the roster is told --------------------------------------------------------------------------------------

    def _report_failure(self, reason: str) -> None:
        if reason != self.unavailable_reason:
            log.error("%s", reason)
        self.unavailable_reason = reason
        self._tell(DiskFailed())

    def _report_loaded(self, loaded: Loaded) -> None:
        self.damage.keys.clear()
        self._record = None
        self._has_rows = loaded.has_rows
        self.unavailable_reason = None
        self._tell(loaded)

    def _report_stored(self, record: Persist) -> None:
        if self._record is record:
            self._record = None
        self.unavailable_reason = None
        self._tell(Stored(record.serial))

    def _report_rows(self, batch: Batch) -> None:
        if batch.rows.has_written and not self._has_rows:
            self._has_rows = True
            self._tell(RowsWritten())
        self.damage.learn_from(batch)
