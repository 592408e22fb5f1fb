"""Counts the attempts of functions and schedules in the map of reminders. ``attempts`` has the rules.

A node writes a *marker* before each run. A node that is to repeat the run and finds that marker counts a *crash*.

A reminder's own entry can't change without a race against ``cancel``, and Erlang nodes share its form. So the counts
are further entries, which no release runs. They are *parked*: their times are 200 years late.

==========================  ================================================  =======================================
key                         payload                                           end
==========================  ================================================  =======================================
``{RUNNING, Kind, Runner}`` ``#{Job => {Run, Attempt}}``, a node's markers    soon after its last run, or ``KEEP_MS``
``{FAILED, Kind, Job}``     ``{Run, Failures, Crashes, RetryMs}``             the run succeeds, or ``KEEP_MS``
==========================  ================================================  =======================================

``Job`` is the hash of a key, and ``Run`` is a token or a planned time. All runs that begin together share one write of
the markers. A marker may outlive its run: the reminder is gone then, or its count includes that attempt.
"""

from __future__ import annotations

import asyncio
from collections.abc import Hashable, Iterable
from contextlib import suppress
from contextvars import Context
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import astuple, replace

from barrel_p2p.cluster.reminders.attempts import pause_after_crash, runner_id
from barrel_p2p.cluster.reminders.copy import Copy
from barrel_p2p.cluster.reminders.kinds import FAILED, RUNNING, due_ms, kind_of, parked, token
from barrel_p2p.cluster.reminders.runs import Job
from barrel_p2p.replication.entry import Entry
from barrel_p2p.replication.ormap import Change
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.futures import set_result
from barrel_p2p.support.tables import remove_inner
from barrel_p2p.support.tasks import Tasks
from barrel_p2p.term.keys import key_hash, term_key

KEEP_MS: Final = 86_400_000  # Each failure renews a count, and a node renews its markers at each ``review``.
TIDY_S: Final = 5.0  # The markers of finished runs stay this long, because the next run rewrites them anyway.
MAX_UNSTORED: Final = 10_000  # The most counts that only this node knows, because the map is full.


class Count(Struct, frozen=True):
    """What has become of the earlier attempts of a run. ``crashes`` are among the ``failures``."""

    run: int
    failures: int = 0
    crashes: int = 0
    retry_ms: int = 0


class Ledger:
    """The counts and markers of all nodes, as this node knows them."""

    def __init__(self, copy: Copy, entries: Iterable[Entry]) -> None:
        self._copy = copy
        self._context = copy.context
        self._runner = runner_id(copy.context)
        self._markers: dict[str, dict[Hashable, Entry]] = {}  # of other nodes, by kind
        self._counts: dict[Hashable, Entry] = {}
        self._unstored: dict[Hashable, Count] = {}
        self._running: dict[str, dict[int, tuple[int, int]]] = {}  # the markers of this node, by kind
        self._unwritten: dict[str, None] = {}  # the kinds whose markers have changed
        self._waiting: list[asyncio.Future[None]] = []
        self._is_writing = False
        self._is_closed = False
        self._tasks = Tasks(copy.context.runtime.loop)
        self._timers = Timers(copy.context)
        self.changed(Change(None, entry) for entry in entries)

    def changed(self, changes: Iterable[Change]) -> None:
        for change in changes:
            entry = change.new or change.old
            if entry is None or (what := kind_of(entry.key)) not in (RUNNING, FAILED) or len(entry.key) != 3:
                continue
            is_live = change.new is not None and entry.live
            _, kind, number = entry.key
            if what == FAILED and is_live:
                self._counts[entry.index] = entry
            elif what == FAILED:
                self._counts.pop(entry.index, None)
            elif type(kind) is not str or number == self._runner:
                pass
            elif is_live and type(entry.value[1]) is dict:
                self._markers.setdefault(kind, {})[entry.index] = entry
            elif entry.index in self._markers.get(kind, ()):
                remove_inner(self._markers, kind, entry.index)

    def review(self, kind: str) -> None:
        """Renew this node's markers of a kind, and remove the entries that nobody has renewed."""
        if self._running.get(kind):
            self._unwritten[kind] = None
            self._write_markers()
        wall_ms = self._context.calendar.wall_ms()
        for entry in [*self._markers.get(kind, {}).values(), *self._counts.values()]:
            if entry.key[1] == kind and due_ms(entry) < wall_ms:
                self._copy.remove_fired(entry)

    def withdraw(self) -> None:
        """Take back all markers, because this node stops in order. Its remaining runs count nothing."""
        for kind, markers in self._running.items():
            markers.clear()
            self._unwritten[kind] = None
        self._write_markers()
        self.close()

    def close(self) -> None:
        self._is_closed = True
        self._timers.close()
        self._tasks.cancel()

    # --- counts -------------------------------------------------------------------------------------------------------

    def count(self, job: Job, run: int) -> Count:
        if not self._counts and not self._unstored:
            return Count(run)
        index = term_key(_count_key(job))
        known = [Count(run), self._unstored.get(index)]
        match self._counts[index].value[1] if index in self._counts else None:
            case (int(), int(), int(), int()) as fields:
                known.append(Count(*fields))
        return max((each for each in known if each is not None and each.run == run), key=lambda each: each.failures)

    def count_crash(self, job: Job, count: Count) -> Count | None:
        """Return the new count if another node has begun an attempt, and has never ended it."""
        for entry in self._markers.get(job.kind, {}).values():
            match entry.value[1].get(key_hash(job.index)):
                case (count.run, int(attempt)) if attempt > count.failures:
                    pause_s = pause_after_crash(count.crashes + 1, self._context.rng)
                    return self._store(job, replace(count, failures=attempt, crashes=count.crashes + 1), pause_s)
        return None

    def failed(self, job: Job, count: Count, backoff_s: float) -> None:
        if not self._is_closed:
            self._store(job, replace(count, failures=count.failures + 1), backoff_s)

    def succeeded(self, job: Job) -> None:
        if self._counts or self._unstored:
            index = term_key(_count_key(job))
            self._unstored.pop(index, None)
            if index in self._counts and not self._is_closed:
                self._copy.remove_fired(self._counts[index])

    def count_of(self, reminder: Entry) -> Count:
        """The count of a function's reminder, for a backup."""
        return self.count(_job_of(reminder), token(reminder))

    def restore(self, reminder: Entry, count: Count) -> None:
        """Give a restored reminder the count of its original, which had another token."""
        self._keep(_job_of(reminder), replace(count, run=token(reminder)))

    def _store(self, job: Job, count: Count, pause_s: float) -> Count:
        count = replace(count, retry_ms=self._context.calendar.wall_ms() + round(1000 * pause_s))
        self._keep(job, count)
        return count

    def _keep(self, job: Job, count: Count) -> None:
        key = _count_key(job)
        try:
            self._put(key, astuple(count))
        except ValueError:
            put_newest(self._unstored, term_key(key), count, MAX_UNSTORED)

    def _put(self, key: Any, payload: Any) -> None:
        wall_ms = self._context.calendar.wall_ms()
        self._copy.put(key, parked(wall_ms + KEEP_MS, wall_ms), payload)

    # --- markers ------------------------------------------------------------------------------------------------------

    def mark(self, job: Job, count: Count) -> asyncio.Future[None]:
        """Write the next attempt's marker. The future is done when the marker would outlive this node."""
        marked: asyncio.Future[None] = self._context.runtime.loop.create_future()
        if self._is_closed:
            marked.set_result(None)
            return marked
        self._running.setdefault(job.kind, {})[key_hash(job.index)] = (count.run, count.failures + 1)
        self._unwritten[job.kind] = None
        self._waiting.append(marked)
        if not self._is_writing:
            self._is_writing = True
            self._tasks.start(self._write_for_waiting(), Context())
        return marked

    def ended(self, job: Job, *, is_interrupted: bool) -> None:
        """Remove the marker of a run. That of an interrupted run would count as a crash, so it goes at once."""
        if self._is_closed:
            return
        self._running[job.kind].pop(key_hash(job.index), None)
        self._unwritten[job.kind] = None
        if is_interrupted:
            self._write_markers()
        else:
            self._timers.ensure("tidy", TIDY_S, self._write_markers)

    async def _write_for_waiting(self) -> None:
        waiting: list[asyncio.Future[None]] = []
        try:
            while self._waiting:
                waiting, self._waiting = self._waiting, []
                self._write_markers()
                await self._copy.send_off()
                for marked in waiting:
                    set_result(marked, None)
        finally:
            self._is_writing = False
            for marked in (*waiting, *self._waiting):
                set_result(marked, None)

    def _write_markers(self) -> None:
        self._timers.cancel("tidy")
        kinds, self._unwritten = self._unwritten, {}
        for kind in kinds:
            key = (RUNNING, kind, self._runner)
            if self._running[kind]:
                with suppress(ValueError):  # A full map has room again only if its reminders run.
                    self._put(key, dict(self._running[kind]))
            elif (entry := self._copy.find(term_key(key))) is not None:
                self._copy.remove_fired(entry)


def _job_of(reminder: Entry) -> Job:
    """Only its kind and its index matter here."""
    return Job(kind_of(reminder.key) or "", reminder.index, part=0, at_ms=0, version=None)


def _count_key(job: Job) -> tuple[str, str, int]:
    return FAILED, job.kind, key_hash(job.index)
