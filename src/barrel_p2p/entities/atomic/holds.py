"""Renews and releases the replies that other keys hold for the runs of this host's entities.

A *run* is one execution of a reminder. After a crash it repeats its atomic calls, so their callees *hold* the replies
until it has ended for good. A release may leave a *guard*: the seconds for which a late copy of the call may arrive.

The record of an entity lists these holds. The list is part of the writes that a run makes anyway, including the write
that ends it. It is removed only after the other keys have stored the release. Until then the record is due, as for a
reminder. So a stop or a crash only delays a release, and the next owner needs no process for it.

A hold is never listed if its host dies before the next write, and the second run doesn't repeat the call. It expires.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator
from contextlib import suppress
from contextvars import Context
from functools import partial
from itertools import chain, count
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.atomic.acks import Acks
from barrel_p2p.entities.atomic.running import Run
from barrel_p2p.entities.keys import Key, term_of
from barrel_p2p.entities.record.record import HOLD_S, HOUR_MS, Change, Edit, Record, RunHolds
from barrel_p2p.errors import StaleEpoch, StateUnavailable
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.blocks import contextmanager
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.repeat_log import RepeatLog
from barrel_p2p.support.slices import batched
from barrel_p2p.support.tasks import Tasks, cancel_and_wait

log = logging.getLogger("barrel_p2p.entities")

BATCH_S: Final = 1.0  # Runs that end within this time share their messages and writes.
URGENT_S: Final = 0.05  # The shorter time if a run has large replies, or an entity lists many runs.
LARGE_BYTES: Final = 512  # Smaller replies of a thousand runs per second fit into the budget of a key.
MANY_RUNS: Final = 32  # Each write of an entity repeats its lists, which then take about 3 KB.
DUE_MS: Final = 5000  # A list is due after this time. Most are gone by then, and cost no read.
RETRY: Final = Backoff(0.25, 30.0)
RENEW_S: Final = 60.0  # How long a renewal is retried. The next one follows an hour later.
AT_ONCE: Final = 64  # The most keys to which one entity sends at a time.
MAX_ENTITIES: Final = 10_000  # The most entities with work under way. A search of the store finds the others later.

Attempt = Callable[[], Awaitable[bool]]


class _Work(Struct):
    """The releases and renewals of one entity that have begun."""

    key: Key
    tasks: Tasks
    runs: set[bytes] = set()
    finished: dict[bytes, RunHolds] = {}  # These runs wait for the next batch.


class Holds:
    """The holds of one kind on one host."""

    def __init__(self, context: ServiceContext, acks: Acks, edit: Edit) -> None:
        self._context = context
        self._acks = acks
        self._edit = edit
        self._work: dict[Hashable, _Work] = {}
        self._batch: dict[Hashable, _Work] = {}
        self._running: dict[Hashable, Run] = {}  # the reminders, by key
        self._timers = Timers(context)
        self._errors = RepeatLog(log, logging.ERROR, context.runtime.loop)

    async def close(self) -> None:
        self._timers.close()
        self._errors.close()
        await cancel_and_wait(*chain.from_iterable(work.tasks for work in self._work.values()))

    def forget(self, key: Key) -> None:
        """An operator replaces the record of a key. A restore may bring its finished runs back."""
        self._batch.pop(key.id, None)
        work = self._work.pop(key.id, None)
        if work is not None:
            work.tasks.cancel()

    # --- what runs report ---------------------------------------------------------------------------------------------

    def with_list(self, run: Run, change: Change) -> Change:
        """Let a change also list the holds of a run."""
        if not run.holds and not run.entity.lease.latest.holds:
            return change
        return lambda record: change(record).with_holds(run.digest(), self._list(run, record))

    def _list(self, run: Run, record: Record) -> RunHolds:
        earlier = record.holds.get(run.digest())
        now_ms = self._context.calendar.wall_ms()
        if earlier is None:
            return RunHolds(tuple(run.holds), run.reminder, now_ms + DUE_MS, now_ms, wait_s=0)
        holds = tuple(dict.fromkeys((*earlier.holds, *run.holds)))
        return replace(earlier, holds=holds, due_ms=now_ms + DUE_MS)

    def is_listed(self, run: Run) -> bool:
        if not run.holds:
            return True
        listed = run.entity.lease.latest.holds.get(run.digest())
        return listed is not None and run.holds.keys() <= set(listed.holds)

    async def failed(self, run: Run) -> None:
        """List the holds of a run that has failed, because its next attempt may not come, or take another branch."""
        if run.entity.lease.is_stored and not self.is_listed(run):
            with suppress(Exception):  # The store may be the user's. The failure of the run is what gets reported.
                await run.entity.write(self.with_list(run, lambda record: record))

    def finished(self, run: Run) -> None:
        """The end of a run is stored. If no other process has run it, no late copy of an answered call can arrive."""
        record = run.entity.lease.latest
        if not run.holds and not record.holds:
            return
        listed = self._list(run, record)
        if run.is_first:
            holds = [replace(hold, guard_s=0) if hold in run.reply_bytes else hold for hold in listed.holds]
            listed = replace(listed, holds=tuple(holds))
        if listed.holds:
            self._release_soon(run.entity.key, run.digest(), listed)
            if len(record.holds) >= MANY_RUNS or sum(run.reply_bytes.values()) >= LARGE_BYTES:
                self._timers.ensure("urgent", URGENT_S, self._start_batch)

    @contextmanager
    def running(self, run: Run) -> Iterator[None]:
        """Keep the holds of a reminder while its handler runs, even if that takes days or replaces the reminder."""
        key = run.entity.key
        self._running[key.id] = run
        self._timers.start(id(run), HOUR_MS / 1000, self._still_running, run)
        try:
            yield
        finally:
            self._timers.cancel(id(run))
            if self._running.get(key.id) is run:
                del self._running[key.id]

    def _still_running(self, run: Run) -> None:
        self._timers.start(id(run), HOUR_MS / 1000, self._still_running, run)
        if run.holds:
            self._renew_soon(run.entity.key, run.digest(), self._list(run, run.entity.lease.latest))

    # --- what the store reports ---------------------------------------------------------------------------------------

    def due(self, key: Key, record: Record) -> None:
        """A stored record with holds is due."""
        running = self._running.get(key.id)
        now_ms = self._context.calendar.wall_ms()
        ended: dict[int, dict[bytes, RunHolds]] = {}  # by ``wait_s``
        for run, listed in record.holds.items():
            if key.id in self._work and run in self._work[key.id].runs:
                continue
            if record.may_run_again(listed) or (running is not None and running.digest() == run):
                if now_ms - listed.renewed_ms >= HOUR_MS:
                    self._renew_soon(key, run, listed)
            elif listed.due_ms <= now_ms:
                ended.setdefault(listed.wait_s, {})[run] = listed
        for wait_s, runs in ended.items():
            work = self._work_of(key)
            if work is not None:
                self._start(work, partial(self._release_found, key, wait_s), runs)

    # --- sending ------------------------------------------------------------------------------------------------------

    def _work_of(self, key: Key) -> _Work | None:
        if key.id not in self._work and len(self._work) < MAX_ENTITIES:
            self._work[key.id] = _Work(key, Tasks(self._context.runtime.loop))
        return self._work.get(key.id)

    def _renew_soon(self, key: Key, run: bytes, listed: RunHolds) -> None:
        work = self._work_of(key)
        if work is not None:
            self._start(work, self._renew, {run: listed})

    def _release_soon(self, key: Key, run: bytes, listed: RunHolds) -> None:
        work = self._work_of(key)
        if work is None:
            return
        work.runs.add(run)
        work.finished[run] = listed
        self._batch[key.id] = work
        self._timers.ensure("batch", BATCH_S, self._start_batch)

    def _start_batch(self) -> None:
        for work in self._batch.values():
            self._start(work, self._release, work.finished)
            work.finished = {}
        self._batch.clear()

    def _start(
        self, work: _Work, send: Callable[[dict[bytes, RunHolds]], Awaitable[Change]], runs: dict[bytes, RunHolds]
    ) -> None:
        async def send_and_record() -> None:
            try:
                change = await send(runs)
                await self._edit(work.key, change)
            except (StateUnavailable, StaleEpoch):
                pass  # The record stays due, here or at its next owner.
            except Exception as error:  # The store may be the user's.
                text = f"the held replies of the entity {work.key!r} can't be released or renewed: {error!r}"
                self._errors.log(type(error).__name__, text)

        def ended(_: object) -> None:
            work.runs.difference_update(runs)
            if not work.tasks and not work.finished and self._work.get(work.key.id) is work:
                del self._work[work.key.id]

        work.runs.update(runs)
        work.tasks.start(send_and_record(), Context()).add_done_callback(ended)

    async def _release_found(self, key: Key, wait_s: int, runs: dict[bytes, RunHolds]) -> Change:
        """A read may have seen a write that never takes effect. Only a write of our own proves that runs have ended."""
        ended: dict[bytes, RunHolds] = {}

        def record_ended(record: Record) -> Record:
            for run, listed in record.holds.items():
                if run in runs and not record.may_run_again(listed):
                    ended[run] = listed
            return record

        await self._context.sleep(wait_s + BATCH_S)
        await self._edit(key, record_ended)
        return await self._release(ended)

    async def _release(self, runs: dict[bytes, RunHolds]) -> Change:
        """Return the change that removes the lists. A key that stays out of reach for a day lets its holds expire."""
        attempts = (partial(self._acks.release, each.kind, each.key, each.guards) for each in _targets(runs))
        await self._retry(attempts, HOLD_S)
        return lambda record: record.without_holds(runs)

    async def _renew(self, runs: dict[bytes, RunHolds]) -> Change:
        attempts = (partial(self._acks.renew, each.kind, each.key, list(each.guards)) for each in _targets(runs))
        await self._retry(attempts, RENEW_S)
        return lambda record: record.with_renewed_holds(runs, self._context.calendar.wall_ms())

    async def _retry(self, attempts: Iterable[Attempt], seconds: float) -> None:
        deadline = self._context.now() + seconds
        for number in count():
            failed = []
            for some in batched(attempts, AT_ONCE):
                results = await asyncio.gather(*(attempt() for attempt in some))
                failed += [attempt for attempt, is_stored in zip(some, results, strict=True) if not is_stored]
            if not failed or self._context.now() >= deadline:
                return
            attempts = failed
            await self._context.sleep(RETRY.nth(number) * self._context.rng.uniform(0.5, 1))


class _Target(Struct):
    """A key that holds replies, and the guard for each of its tickets."""

    kind: str
    key: Key
    guards: dict[bytes, int]


def _targets(runs: dict[bytes, RunHolds]) -> Iterator[_Target]:
    by_row: dict[tuple[str, bytes], dict[bytes, int]] = {}
    for hold in chain.from_iterable(listed.holds for listed in runs.values()):
        guards = by_row.setdefault((hold.kind, hold.row), {})
        guards[hold.ticket] = max(hold.guard_s, guards.get(hold.ticket, 0))
    for (kind, row), guards in by_row.items():
        yield _Target(kind, Key(term_of(row)), guards)
