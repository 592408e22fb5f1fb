"""Wakes the entities of this host when their records are due.

The store has all reminders. A host holds only the times of its own partitions that are due soon, as in Orleans. It
learns of them from its own writes, and searches the store regularly and after each change of its partitions. The
searches that follow such a change come quickly, because the former owner may still be writing.

A time here is only a hint. The record is read before its entity is woken, unless a process of this host knows that it
is due. The entity has the last word.

A row passes through these tables::

    _times --> _due --> its record is read --> _woken --> its reminder runs
                             ^     |
                             |     v  without a slot
                             _queue

A due row is read even while no slot is free. Only its record tells a reminder from the upkeep of replies and holds,
which must not wait behind a backlog.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Container, Mapping
from contextvars import Context
from functools import partial
from typing import Final, Protocol

from msgspec import Struct

from barrel_p2p.cluster.reminders.attempts import SUSPECTS_AT_ONCE, TURN_S, suspicion
from barrel_p2p.entities.atomic.holds import Holds
from barrel_p2p.entities.hosts.views import Views
from barrel_p2p.entities.keys import Key, describe, term_of
from barrel_p2p.entities.options import MAX_RUNNING
from barrel_p2p.entities.record import record as records
from barrel_p2p.entities.record import segments
from barrel_p2p.entities.record.record import Edit, Record, Reminder, ReminderId
from barrel_p2p.entities.record.store import StateStore
from barrel_p2p.entities.reminders.attempts import RETRY, retry_ms
from barrel_p2p.entities.reminders.slots import Slots
from barrel_p2p.entities.reminders.timetable import DueReminders, Timetable
from barrel_p2p.entities.reminders.waking import Waking
from barrel_p2p.entities.request import REMIND
from barrel_p2p.entities.routing.failures import reason_of
from barrel_p2p.errors import CallError, NoProc, StaleEpoch, StateUnavailable
from barrel_p2p.metrics.instruments import CALL_FAILURES
from barrel_p2p.process.call import GEN_CALL, gen_call
from barrel_p2p.process.names import entity
from barrel_p2p.storage import due
from barrel_p2p.storage.contract import PARTS
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.repeat_log import RepeatLog
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.term.types import Pid

log = logging.getLogger("barrel_p2p.reminders")

FIRST_PAUSE_S: Final = 1.0  # The pause between the first two searches. Later pauses grow fourfold.
SEARCH_S: Final = 15.0  # The poll interval of an index. Each search looks two intervals ahead.
SCAN_S: Final = 600.0  # The poll interval of a store without an index.
MAX_TIMES: Final = 50_000  # The number of due times in memory (some 10 MB) at which a search of an index pauses.
MAX_NEW: Final = 100  # The most keys that are woken concurrently. Keys slower than ``SLOW_S`` don't count.
MAX_NEW_UNREADY: Final = 8  # The same while the host catches up. Each step of that would wait for a busy store.
SLOW_S: Final = 1.0
MAX_RINGING: Final = 2 * MAX_RUNNING  # The keys with a slot, and as many whose records a slow store still reads.
SLICE: Final = 1000  # The most rows that become due per turn of the event loop.
UPKEEP_MS: Final = 300_000  # A waiting record with holds is read again after this time, so that they don't expire.
MAX_FAILING: Final = 100_000  # The most keys with a backoff. Further keys are retried at each search.


class _Failure(Struct, frozen=True, gc=False):
    """A call that has failed. The record has a backoff only if the handler has run, and the store has worked."""

    reminder: ReminderId
    backoff_s: float
    until_ms: int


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


class Alarms:
    """The due records of one kind on one host.

    Args:
        removed: Called with the key and the name of a failing reminder that its record no longer has.
    """

    def __init__(
        self,
        states: StateStore,
        views: Views,
        edit: Edit,
        holds: Holds,
        waking: Waking,
        slots: Slots,
        removed: Callable[[Key, str], None],
        processes: Processes,
    ) -> None:
        self._context = states.context
        self._states = states
        self._views = views
        self._edit = edit
        self._holds = holds
        self._waking = waking
        self._slots = slots
        self._removed = removed
        self._processes = processes
        self._times = Timetable()  # These rows are due soon.
        self._due = Timetable()  # These are due, and have not been read.
        self._queue = Timetable()  # These have due reminders, and wait for a slot.
        self._woken = Timetable()  # These have a slot, and due reminders that have not begun.
        self._ahead_ms = round(2000 * SEARCH_S)
        self._room = asyncio.Event()
        self._ringing: dict[bytes, asyncio.Task[None]] = {}
        self._deferred: dict[bytes, int] = {}  # These ringing rows have become due again.
        self._new: set[bytes] = set()
        self._with_slot: set[bytes] = set()  # These ringing rows hold a slot.
        self._passed_over: dict[bytes, None] = {}  # These have given up a slot, until their next one.
        self._failures: dict[bytes, dict[str, _Failure]] = {}
        self._turns = {level: asyncio.Semaphore(most) for level, most in SUSPECTS_AT_ONCE.items()}
        self._timers = Timers(states.context.calendar)
        self._errors = RepeatLog(log, logging.ERROR, states.context.runtime.loop)
        self._searching: asyncio.Task[None] | None = None
        self._is_on = False
        self._is_paused = False
        self._is_first_search = False
        self._has_been_ready = False
        slots.freed = self._plan_ringing

    def start(self) -> None:
        """The kind may have due records. Before this call, nothing is searched or woken."""
        self._is_on = True

    def pause(self) -> None:
        self._is_paused = True

    def resume(self) -> None:
        """The search finds the reminders that were woken just before the pause, and have not begun."""
        self._is_paused = False
        self.search()
        self._plan_ringing()

    async def close(self) -> None:
        self._is_on = False
        self._timers.close()
        self._errors.close()
        await cancel_and_wait(*self._ringing.values(), self._searching)

    # --- what is due --------------------------------------------------------------------------------------------------

    def written(self, row: bytes, due_ms: int | None) -> None:
        """This host has written or taken a record."""
        if due_ms is None:
            self._take_failures(row, {})
        self._deferred.pop(row, None)
        self._times.discard(row)
        self._due.discard(row)
        self._queue.discard(row)
        if due_ms is not None:
            self._offer(row, due_ms)

    def recheck(self, row: bytes) -> None:
        """Another host may have written a record."""
        self._queue.discard(row)
        self._offer(row, self._context.calendar.wall_ms())

    def began(self, row: bytes, name: str, record: Record) -> None:
        """A reminder runs on this host. The other due reminders of its record still wait."""
        self._passed_over.pop(row, None)
        if row in self._woken:
            others = [due_ms for each, due_ms in self._due_times(row, record).items() if each != name]
            self._woken.put_all(row, others)

    def backlog(self) -> DueReminders:
        """It asks no store, so it counts up to ``MAX_TIMES`` keys."""
        tables = self._due, self._queue, self._woken
        first_ms = min(table.first_ms() for table in tables)
        oldest_s = max(self._context.calendar.wall_ms() - first_ms, 0) / 1000
        return DueReminders(sum(table.count_reminders() for table in tables), oldest_s)

    def count_queued(self) -> int:
        """The number of keys that wait for a slot."""
        return len(self._queue)

    def _count_rows(self) -> int:
        return len(self._times) + len(self._due) + len(self._queue)

    def _offer(self, row: bytes, due_ms: int) -> None:
        """A full host leaves a time to its next search, unless that is a scan, which may come too late."""
        if self._count_rows() < MAX_TIMES or self._ahead_ms > 2000 * SEARCH_S:
            self._add(row, due_ms)

    def _add(self, row: bytes, due_ms: int) -> None:
        if not self._is_on or due_ms > self._horizon_ms() or not self._is_ours(row):
            return
        if due_ms >= min(self._times.time_of(row), self._due.time_of(row), self._queue.time_of(row)):
            return
        if due_ms <= self._context.calendar.wall_ms():
            self._times.discard(row)
            self._become_due(row, due_ms)
            self._plan_ringing()
        else:
            self._add_later(row, due_ms)

    def _add_later(self, row: bytes, due_ms: int) -> None:
        self._times.put(row, due_ms)
        if self._times.first_ms() == due_ms:
            self._set_timer()

    def _become_due(self, row: bytes, due_ms: int) -> None:
        if row in self._ringing:
            self._deferred[row] = min(due_ms, self._deferred.get(row, due_ms))
        else:
            self._due.put(row, int(min(due_ms, self._queue.time_of(row))))
            self._queue.discard(row)

    def _is_ours(self, row: bytes) -> bool:
        """While keys of a partition wait here for their move, only this host learns of the reminders that they set."""
        return self._may_start(row) or bool(self._views.started[row[0]])

    def _may_start(self, row: bytes) -> bool:
        """Only such rows wait here for a slot. The searches of their owner find the others."""
        return self._views.may_start[row[0]]

    def _horizon_ms(self) -> int:
        calendar = self._context.calendar
        return max(calendar.wall_ms(), calendar.skips_until_ms) + self._ahead_ms

    def work_in_progress(self) -> list[asyncio.Task[None]]:
        """What the test clock waits for."""
        return [*self._ringing.values(), *([self._searching] if self._searching and self._is_first_search else [])]

    def search(self) -> None:
        """Search the store now, because this host may have new partitions."""
        if self._is_on:
            if self._searching is not None:
                self._searching.cancel()
            self._failures = {row: names for row, names in self._failures.items() if self._is_ours(row)}
            self._queue.keep_only(self._may_start)
            self._woken.keep_only(self._may_start)
            for row in [row for row in self._with_slot if not self._may_start(row)]:
                self._release_slot(row)
            self._is_first_search = True
            self._searching = start_task(self._search_regularly(), self._context.runtime.loop, context=Context())

    async def _search_regularly(self) -> None:
        pause, failed_s = FIRST_PAUSE_S, 0.0
        while True:
            try:
                shortest, longest = await self._search_once()
                failed_s = 0.0
            except Exception as error:  # the store may be the user's
                if not failed_s:  # A change of the roster breaks off the long search of a backlog. That is no outage.
                    pause = FIRST_PAUSE_S
                if failed_s < SEARCH_S <= failed_s + min(pause, SEARCH_S):
                    log.warning("the reminders of %s wait until their store can be read: %r", self._states.kind, error)
                shortest, longest, failed_s = 0.0, SEARCH_S, failed_s + min(pause, SEARCH_S)
            pause, self._is_first_search = min(max(pause, shortest), longest), False
            self._set_timer()  # The wall clock may have been set.
            await self._context.sleep(pause)
            pause *= 4

    async def _search_once(self) -> tuple[float, float]:
        """Return the bounds of the pause until the next search."""
        states = self._states
        if not await states.layout.refresh():
            return 0.0, SCAN_S
        store, index = states.checked_store(), states.index
        if index is not None and await index.is_usable():
            find, found, pauses = index.find, self._found_when_room, (0.0, SEARCH_S)
        else:  # These times come in no order, so waiting for room would delay some.
            find, found, pauses = partial(due.scan, store), self._found, (2 * SEARCH_S, SCAN_S)
        self._ahead_ms = round(2000 * pauses[1])
        if parts := bytes(part for part in range(PARTS) if self._views.may_start[part]):
            await find(states.kind, parts, self._horizon_ms(), found)
        return pauses

    async def _found(self, row: bytes, due_ms: int) -> None:
        self._add(row, due_ms)

    async def _found_when_room(self, row: bytes, due_ms: int) -> None:
        tables = self._times, self._due, self._queue, self._ringing
        while self._count_rows() >= MAX_TIMES and not any(row in table for table in tables):
            self._room.clear()
            await self._room.wait()
        self._add(row, due_ms)

    # --- waking -------------------------------------------------------------------------------------------------------

    def _set_timer(self) -> None:
        if self._times:
            wait_ms = max(self._times.first_ms() - self._context.calendar.wall_ms(), 1)
            self._timers.start("due", wait_ms / 1000, self._time_has_come)

    def _time_has_come(self) -> None:
        wall_ms = self._context.calendar.wall_ms()
        for _ in range(SLICE):
            if self._times.first_ms() > wall_ms:
                break
            self._become_due(*self._times.pop())
        self._set_timer()
        self._ring_due()

    def _plan_ringing(self) -> None:
        if self._next_table() is not None:
            self._timers.ensure("ring", 0.001, self._ring_due)

    def _next_table(self) -> Timetable | None:
        """The table whose earliest row may ring now."""
        if self._is_paused or len(self._new) >= self._most_new() or len(self._ringing) >= MAX_RINGING:
            return None
        if self._queue and self._slots.has_free() and self._queue.first_ms() <= self._due.first_ms():
            return self._queue
        if self._due and not self._slots.has_free() and self._is_catching_up():  # Reading a backlog would delay that.
            self._timers.ensure("catching up", SLOW_S, self._ring_due)
            return None
        return self._due or None

    def _most_new(self) -> int:
        return MAX_NEW_UNREADY if self._is_catching_up() else MAX_NEW

    def _is_catching_up(self) -> bool:
        self._has_been_ready = self._has_been_ready or self._states.is_ready()
        return not self._has_been_ready

    def _ring_due(self) -> None:
        while (table := self._next_table()) is not None:
            row, _ = table.pop()
            if self._is_ours(row):
                self._begin_ringing(row, was_queued=table is self._queue)
        if self._count_rows() <= MAX_TIMES * 0.9:
            self._room.set()

    def _begin_ringing(self, row: bytes, *, was_queued: bool) -> None:
        has_slot = self._slots.has_free()
        if has_slot:
            self._slots.hold(row)
            self._with_slot.add(row)
        ring = self._ring(row, has_slot=has_slot, was_queued=was_queued)
        self._ringing[row] = start_task(ring, self._context.runtime.loop, context=Context())
        self._new.add(row)
        self._timers.start(row, SLOW_S, self._is_slow, row)

    def _is_slow(self, row: bytes) -> None:
        """A key that is busy with a call leaves its slot to others. It keeps the next one, so that it can't starve."""
        if row in self._with_slot and not self._slots.is_shared(row) and self._processes.is_busy(row):
            if row in self._passed_over:
                del self._passed_over[row]
            else:
                put_newest(self._passed_over, row, None, MAX_RUNNING)
                self._release_slot(row)
        self._make_way(row)

    def _release_slot(self, row: bytes) -> None:
        if row in self._with_slot:
            self._with_slot.remove(row)
            self._slots.release(row)

    def _make_way(self, row: bytes) -> None:
        self._new.discard(row)
        if self._is_on:
            self._ring_due()

    async def _ring(self, row: bytes, *, has_slot: bool, was_queued: bool) -> None:
        states = self._states
        try:
            if segments.is_segment(row):
                await segments.delete_if_due(states.checked_store(), states.kind, row, self._context.calendar.wall_ms())
                return
            # A queued row was found due before. Its process gets a call now, and checks its claim for that.
            record = self._processes.own_record(row, may_be_old=was_queued)
            if record is None:
                record = records.decode(await states.checked_store().read(states.kind, row))
            if record.holds:
                self._holds.due(Key(term_of(row)), record)
            due_ms = record.due_ms()
            if due_ms is None:
                self._take_failures(row, {})
            elif due_ms > self._context.calendar.wall_ms():
                self._add(row, due_ms)
            elif self._has_old_replies(record):
                await self._edit(Key(term_of(row)), lambda record: record)  # Each write ages and drops replies.
            elif not has_slot and self._due_times(row, record):
                self._enqueue(row, record)
            elif record.reminders or record.holds:
                await self._run_reminders(row, record, has_slot)
        except Exception as error:  # the store may be the user's
            if not isinstance(error, (StateUnavailable, StaleEpoch)):
                self._errors.log(
                    type(error).__name__, f"the reminders of {describe(states.kind, row)} can't run: {error!r}"
                )
            self.written(row, retry_ms(self._context, SEARCH_S))
        finally:
            del self._ringing[row]
            self._timers.cancel(row)
            self._woken.discard(row)
            if row in self._deferred:
                self._add(row, self._deferred.pop(row))
            self._release_slot(row)
            self._make_way(row)

    def _due_times(self, row: bytes, record: Record) -> dict[str, int]:
        """The reminders that may run now, each with its time."""
        failures = self._failures.get(row, {})
        wall_ms = self._context.calendar.wall_ms()
        times = {name: _due_ms(name, reminder, failures) for name, reminder in record.reminders.items()}
        return {name: due_ms for name, due_ms in times.items() if due_ms <= wall_ms}

    def _enqueue(self, row: bytes, record: Record) -> None:
        if not self._may_start(row):
            return
        self._queue.put_all(row, list(self._due_times(row, record).values()))
        wall_ms = self._context.calendar.wall_ms()
        # A search reports only the earliest time of a record, which stays the same while the record waits.
        later = [each.due_ms for each in record.reminders.values() if wall_ms < each.due_ms < wall_ms + UPKEEP_MS]
        if later or record.holds or record.aging_ms() is not None:
            self._add_later(row, min(later, default=wall_ms + UPKEEP_MS))

    def _has_old_replies(self, record: Record) -> bool:
        """Whether a due record needs a write for its replies."""
        aging_ms = record.aging_ms()
        if aging_ms is None or aging_ms > self._context.calendar.wall_ms():
            return not (record.reminders or record.holds)
        # Hourly writes would give an unused key the longer history, which wins against the other side's saves.
        embedded = self._states.embedded
        return embedded is None or not embedded.may_be_split()

    def _take_failures(self, row: bytes, remaining: Container[str]) -> dict[str, _Failure]:
        failures = self._failures.pop(row, {})
        for name in failures:
            if name not in remaining:
                self._removed(Key(term_of(row)), name)
        return failures

    async def _run_reminders(self, row: bytes, record: Record, has_slot: bool) -> None:
        """Each reminder has its own backoff, so one that keeps failing doesn't stop the others of its key."""
        context, reminders = self._context, record.reminders
        key = Key(context.codec.decode_stored(record.key) if record.key else term_of(row))
        waiting = list(self._due_times(row, record).values())
        before = self._take_failures(row, reminders)
        failures = {name: each for name, each in before.items() if _has(record, each.reminder)}
        later: list[int] = []
        has_called = False
        for name, reminder in sorted(reminders.items(), key=lambda item: item[1].at_ms):
            failure = failures.get(name)
            due_ms = _due_ms(name, reminder, failures)
            is_outranked = has_called and self._queue.first_ms() < due_ms
            if due_ms > context.calendar.wall_ms() or is_outranked or not has_slot:
                later.append(due_ms)
                continue
            if not self._may_start(row) or self._views.holder(key) is not None:
                self._release_slot(row)  # The key moves, and its run takes a slot on whichever host it begins.
            elif not has_called:
                self._woken.put_all(row, waiting)
            has_called = True
            began = context.now()
            if await self._call_in_turn(row, key, name, reminder):
                failures.pop(name, None)
                continue
            backoff_s = RETRY.after(0 if failure is None else failure.backoff_s)
            failures[name] = _Failure(reminder.id(name), backoff_s, retry_ms(context, backoff_s))
            later.append(failures[name].until_ms)
            # It may have waited for an entity that waits for this one. Their next reminders must not begin together.
            await context.sleep(context.rng.uniform(0, min(context.now() - began, RETRY.first)))
        if failures and len(self._failures) < MAX_FAILING:
            self._failures[row] = failures
        elif failures:
            self.written(row, None)
            return
        if later:
            self._add(row, min(later))

    async def _call_in_turn(self, row: bytes, key: Key, name: str, reminder: Reminder) -> bool:
        """Suspects of crashes take turns. A reminder with a marker needs no turn: its crash is only counted."""
        if reminder.runner and key.row() == row and await self._waking.count_crash(key, name, reminder):
            return True
        level = suspicion(reminder.crashes)
        if level is None or reminder.runner:
            return await self._call(key, name)
        turns, timer = self._turns[level], ("turn", row)
        self._make_way(row)
        await turns.acquire()
        self._timers.start(timer, TURN_S, turns.release)
        try:
            return not self._is_ours(row) or await self._call(key, name)
        finally:
            if timer in self._timers:
                self._timers.cancel(timer)
                turns.release()

    async def _call(self, key: Key, name: str) -> bool:
        self._waking.names[key.id] = name
        try:
            await self._deliver(key, (REMIND, name))
        except CallError:  # The entity has reported it, or its node has died.
            return False
        finally:
            self._waking.names.pop(key.id, None)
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
                    self._context.telemetry.count(CALL_FAILURES, self._states.kind, reason_of(error))
                    raise
        await gen_call(GEN_CALL, entity(self._states.kind, key.term), request, None, runtime)


def _due_ms(name: str, reminder: Reminder, failures: Mapping[str, _Failure]) -> int:
    failure = failures.get(name)
    if failure is None or failure.reminder != reminder.id(name):
        return reminder.due_ms
    return max(reminder.due_ms, failure.until_ms)


def _has(record: Record, id_: ReminderId) -> bool:
    return id_.name in record.reminders and record.reminders[id_.name].id(id_.name) == id_
