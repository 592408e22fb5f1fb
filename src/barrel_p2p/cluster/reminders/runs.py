"""Decides which reminders this node runs, and when. A run calls a function, or tells the subscribers.

Each partition of a kind has an owner. A reminder stays in the map until its run has ended, so the next owner repeats
what a dead node has begun, with the same token. A reminder runs once if no node fails. These rules see to that:

- A node that has just become the owner waits for ``NEW_OWNER_DELAY_S``. By then the former owner knows that it lost the
  key. The new owner has also learned which runs are done. It needn't wait for jobs that no other node can know.
- A function may outlast ``NEW_OWNER_DELAY_S``. So its node *reserves* the key, and the next owner waits while the
  reservation lasts. Short runs need no reservation, and cost no message for it.
- A node that restarts may have reminders on its disk that others have run since. This machine hears of them only when
  ``absence`` releases them.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable
from heapq import heapify, heappop, heappush, merge
from itertools import islice
from math import inf
from typing import Final

from msgspec import Struct, field

from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.machine import StartTimer, TableMachine, TimerFired
from barrel_p2p.support.tables import remove_inner

NEW_OWNER_DELAY_S: Final = 5.0  # news of a node travels up to a second per hop
JOIN_DELAY_S: Final = 1.0  # covers the handshake of a ``join`` that follows the program's call of ``every``
RETRY_S: Final = 1.0  # The poll interval for due reminders that wait for something.
CLOCK_CHECK_MS: Final = 60_000  # The longest time between two checks of the wall clock, which may be set.
PER_TURN: Final = 50  # reminders that run in one turn of the event loop; takes some 3 ms
TURN_S: Final = 0.002  # until the next ones
STALE: Final = 1000  # alarms of replaced reminders that are kept beside those of the present ones
MAX_RUNNING: Final = 100  # functions of one kind on one node
RESERVE_AFTER_S: Final = 1.0  # a key is reserved after one or two such periods, well within ``NEW_OWNER_DELAY_S``
BACKOFF: Final = Backoff(1.0, 300.0)  # after a job has failed


class Job(Struct, frozen=True):
    """The pending work of a key. ``index`` is its ``term_key``, and ``version`` tells its reminders apart."""

    kind: str
    index: Hashable
    part: int
    at_ms: int
    version: Hashable


# --- events -----------------------------------------------------------------------------------------------------------


class Changed(Struct, frozen=True):
    """A job replaces the earlier one of its key. None: the key has no job any more."""

    index: Hashable
    job: Job | None


class Owned(Struct, frozen=True):
    """This node owns these partitions of a kind from now on, and may have become ready for its jobs.

    Attributes:
        is_private: Until ``Joined``, no other node can know a job of the kind that is due within ``NEW_OWNER_DELAY_S``.
        private_delay_s: How long the jobs of a private kind still wait.
    """

    kind: str
    parts: Iterable[int]
    is_private: bool = False
    private_delay_s: float = 0.0


class Joined(Struct, frozen=True):
    """This node has met a cluster, which may be running the same jobs just now."""


class Ended(Struct, frozen=True):
    """A job is done, unless it is to run again in ``retry_s``."""

    job: Job
    retry_s: float | None = None


Event = Changed | Owned | Joined | Ended | TimerFired

# --- actions ----------------------------------------------------------------------------------------------------------


class Run(Struct, frozen=True):
    """Do a job, and answer with ``Ended``. If it fails, it should run again ``backoff_s`` later."""

    job: Job
    backoff_s: float


class Reserve(Struct, frozen=True):
    """Tell the other nodes whether this one works on a key."""

    index: Hashable
    holds: bool


Action = Run | Reserve | StartTimer

# --- the machine ------------------------------------------------------------------------------------------------------

_Alarm = tuple[int, int, Job]  # its time, a number that orders alarms of the same time, and the job


class _Kind(Struct):
    ours: dict[int, float] = field(default_factory=dict)  # partitions, each with the end of its handover
    due: dict[int, dict[Hashable, _Alarm]] = field(default_factory=dict)  # by partition; none is empty
    running: int = 0


class Runs(TableMachine[Event, Action]):
    """The jobs of one node. A kind begins with ``Owned``.

    Args:
        is_ready: Returns whether the jobs of a kind can run now.
        is_reserved: Returns whether another node has reserved a key.
    """

    def __init__(self, *, is_ready: Callable[[str], bool], is_reserved: Callable[[Hashable], bool]) -> None:
        super().__init__()
        self._is_ready = is_ready
        self._is_reserved = is_reserved
        self._wall_ms = 0
        self._kinds: dict[str, _Kind] = {}
        self._jobs: dict[Hashable, Job] = {}
        self._alarms: list[_Alarm] = []  # heap by time
        self._count = 0
        self._has_joined = False
        self._backoff: dict[Hashable, float] = {}  # of jobs that have failed, for their next failure
        self._running: dict[Hashable, float] = {}  # since when
        self._reserved: dict[Hashable, float] = {}  # when the run was last seen

    def handle(self, event: Event, *, now: float, wall_ms: int) -> list[Action]:  # type: ignore[override]
        """As for every machine. ``wall_ms`` is the wall time in Unix milliseconds."""
        self._wall_ms = wall_ms
        return super().handle(event, now=now)

    def _on_changed(self, event: Changed) -> None:
        if self._jobs.get(event.index) != event.job:
            self._forget(event.index)
            if event.job is not None:
                self._jobs[event.index] = event.job
                self._arm(event.job, event.job.at_ms)

    def _forget(self, index: Hashable) -> None:
        self._backoff.pop(index, None)
        job = self._jobs.pop(index, None)
        if job is not None and index in self._kinds[job.kind].due.get(job.part, ()):
            remove_inner(self._kinds[job.kind].due, job.part, index)

    def _arm(self, job: Job, at_ms: int) -> None:
        if len(self._alarms) > 2 * len(self._jobs) + STALE:
            self._alarms = [alarm for alarm in self._alarms if self._is_present(alarm[2])]
            heapify(self._alarms)
        self._count += 1
        heappush(self._alarms, (at_ms, self._count, job))
        self._wake("turn", min(max(at_ms - self._wall_ms, 0), CLOCK_CHECK_MS) / 1000)

    def _is_present(self, job: Job) -> bool:
        return self._jobs.get(job.index) is job

    def _wake(self, timer: str, seconds: float) -> None:
        """Start a timer, unless it comes earlier anyway."""
        self._wake_at(timer, self._now + seconds)

    # --- owners -------------------------------------------------------------------------------------------------------

    def _on_owned(self, event: Owned) -> None:
        kind = self._kinds.setdefault(event.kind, _Kind())
        wait_s = event.private_delay_s if event.is_private and not self._has_joined else NEW_OWNER_DELAY_S
        kind.ours = {part: kind.ours.get(part, self._now + wait_s) for part in event.parts}
        if kind.due:
            self._wake("turn", 0)

    def _on_joined(self, event: Joined) -> None:
        """The cluster's owners don't wait, so even a short run needs its reservation now."""
        self._has_joined = True
        self._reserve([index for index in self._running if index not in self._reserved])
        for kind in self._kinds.values():
            kind.ours = dict.fromkeys(kind.ours, self._now + NEW_OWNER_DELAY_S)

    # --- running ------------------------------------------------------------------------------------------------------

    def _turn(self) -> None:
        """Do a bounded piece of work, and set the timer for the next one."""
        for _ in range(PER_TURN):
            if not self._alarms or self._alarms[0][0] > self._wall_ms:
                break
            alarm = heappop(self._alarms)
            if self._is_present(job := alarm[2]):
                self._kinds[job.kind].due.setdefault(job.part, OrderedDict())[job.index] = alarm
        for name, kind in self._kinds.items():
            if kind.due:
                more = self._is_ready(name) and self._start_due(kind) == PER_TURN
                if kind.due:
                    self._wake("turn", TURN_S if more else RETRY_S)
        if self._alarms:
            self._wake("turn", max(min(self._alarms[0][0] - self._wall_ms, CLOCK_CHECK_MS) / 1000, TURN_S))

    def _start_due(self, kind: _Kind) -> int:
        ours = [due.values() for part, due in kind.due.items() if self._now >= kind.ours.get(part, inf)]
        alarms = list(islice(merge(*ours), min(PER_TURN, MAX_RUNNING - kind.running)))
        for _, _, job in alarms:
            remove_inner(kind.due, job.part, job.index)
            if job.index in self._running or self._is_reserved(job.index):
                self._arm(job, self._wall_ms + round(RETRY_S * 1000))
            else:
                kind.running += 1
                self._running[job.index] = self._now
                self._wake("reservations", RESERVE_AFTER_S)
                self._out.append(Run(job, self._backoff.get(job.index, BACKOFF.first)))
        return len(alarms)

    def _on_ended(self, event: Ended) -> None:
        job, kind = event.job, self._kinds[event.job.kind]
        kind.running -= 1
        del self._running[job.index]
        if self._is_present(job) and event.retry_s is not None:
            self._backoff[job.index] = BACKOFF.after(event.retry_s)
            self._arm(job, self._wall_ms + round(event.retry_s * 1000))
        elif self._is_present(job):
            self._forget(job.index)
        if kind.due:
            self._wake("turn", 0)

    def _reserve(self, indexes: Iterable[Hashable]) -> None:
        for index in indexes:
            if index not in self._reserved:
                self._out.append(Reserve(index, holds=True))
            self._reserved[index] = self._now

    def _renew_reservations(self) -> None:
        """A reservation outlasts its run, so that the removal of the reminder reaches the other nodes first."""
        running = self._running.items()
        self._reserve(
            [index for index, since in running if index in self._reserved or self._now - since >= RESERVE_AFTER_S]
        )
        for index in [index for index, seen in self._reserved.items() if self._now - seen > 1.5 * RESERVE_AFTER_S]:
            del self._reserved[index]
            self._out.append(Reserve(index, holds=False))
        if self._running or self._reserved:
            self._wake("reservations", RESERVE_AFTER_S)

    def _on_timer_fired(self, event: TimerFired) -> None:
        self._wakes.pop(event.timer, None)
        if event.timer == "turn":
            self._turn()
        else:
            self._renew_reservations()
