"""The test clock: it skips the time in which the programs of a ``LocalCluster`` only wait.

The nodes share one ``Calendar`` that runs ahead of the real clocks. Leases, timeouts and the transport keep real time.
So a skip may only happen when the work of the present moment is done, which this file finds out from the nodes.
The calendar stands still between two skips, so the real time of that work has no effect on what is due.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextvars import copy_context
from heapq import heapify, heappop, heappush
from itertools import count
from math import ceil, inf
from typing import Any, Final

from barrel_p2p.cluster.reminders.service import RemindersService
from barrel_p2p.entities.service import EntitiesService
from barrel_p2p.node.node import Node
from barrel_p2p.support.clock import Calendar, wall_ms
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.testing.clock import Alarm

log = logging.getLogger("barrel_p2p.entities")

BUSY_TIMEOUT_S: Final = 5.0  # How long the clock waits for running work before it advances anyway.
QUIET_TURNS: Final = 4  # The turns of the event loop that carry a message from one process to the next.
SPINS: Final = 200  # The number of turns after which polling begins to sleep.
POLL_INTERVAL_S: Final = 0.001
GOSSIP_S: Final = 0.05  # In this time the nodes hear what the test has just registered.


class SkippingCalendar(Calendar):
    """A calendar that can be set ahead."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop, wall_ms)
        self._ahead_s, self._ahead_ms = 0.0, 0  # of the monotonic clock, and of the wall clock
        self._held: tuple[float, float] | None = None  # ``now`` and ``wall_ms`` during ``advance``
        self._advancing = asyncio.Lock()
        self._timers: list[tuple[float, int, Alarm]] = []
        self._compact_at = 1000
        self._numbers = count()
        self._alarm: asyncio.TimerHandle | None = None

    def now(self) -> float:
        return self._held[0] if self._held else self._loop.time() + self._ahead_s

    def wall_ms(self) -> int:
        return round(self._held[1]) if self._held else wall_ms() + self._ahead_ms

    def call_at(self, when: float, callback: Callable[..., Any], /, *args: Any) -> Alarm:
        if len(self._timers) >= self._compact_at:
            self._timers = [each for each in self._timers if not each[2].is_cancelled]
            heapify(self._timers)
            self._compact_at = 2 * len(self._timers) + 1000
        timer = Alarm(copy_context().run, (callback, *args))
        heappush(self._timers, (when, next(self._numbers), timer))
        if self._timers[0][2] is timer:
            self._set_alarm()
        return timer

    def _next(self) -> float:
        while self._timers and self._timers[0][2].is_cancelled:
            heappop(self._timers)
        return self._timers[0][0] if self._timers else inf

    def _set_alarm(self) -> None:
        if self._alarm is not None:
            self._alarm.cancel()
        delay = self._next() - self.now()
        self._alarm = (
            None if delay == inf or (self._held and delay > 0) else self._loop.call_later(delay, self._run_due)
        )

    def _run_due(self) -> None:
        now = self.now()
        try:
            while self._next() <= now:
                heappop(self._timers)[2].ring()
        finally:
            self._set_alarm()

    async def advance(self, seconds: float, nodes: Sequence[Node]) -> None:
        """Run the timers of the next ``seconds`` in order. ``nodes`` may change meanwhile."""
        work = _Work(nodes)
        await asyncio.sleep(GOSSIP_S)
        await work.until_done()
        self.skips_until_ms = self.wall_ms() + ceil(seconds * 1000)
        for node in nodes:
            for host in node._service(EntitiesService).hosts.values():
                host.alarms.search()
        await work.until_done()
        async with self._advancing:
            end = self.now() + seconds
            try:
                while (when := self._next()) <= end + GOSSIP_S:  # Timers are set a little late, so that none is early.
                    self._skip_to(when)
                    await work.until_done()
                self._skip_to(end)
            finally:
                self._ahead_s, self._ahead_ms = self.now() - self._loop.time(), self.wall_ms() - wall_ms()
                self._held = None
                self._set_alarm()

    def _skip_to(self, when: float) -> None:
        now, wall = self._held or (self.now(), self.wall_ms())
        self._held = max(now, when), wall + max(0, when - now) * 1000
        self._run_due()


class _Work:
    """What the nodes are doing."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self._nodes = nodes
        self._since: dict[Hashable, float] = {}
        self._failover_since: float | None = None
        self._once = OnceLog(log)

    async def until_done(self) -> None:
        loop, quiet, messages = asyncio.get_running_loop(), 0, -1
        began = loop.time()
        for turn in count():
            await asyncio.sleep(0 if turn < SPINS else POLL_INTERVAL_S)
            now, before, messages = loop.time(), messages, self._count_messages()
            if self._awaits_failover(now):
                began, quiet = now, 0
                continue
            self._since = {task: self._since.get(task, now) for node in self._nodes for task in self._tasks(node)}
            is_busy = any(now - since < BUSY_TIMEOUT_S for since in self._since.values())
            quiet = 0 if is_busy or (turn and messages != before) else quiet + 1
            if quiet == QUIET_TURNS or now - began > 2 * BUSY_TIMEOUT_S:  # The test may keep the nodes busy itself.
                break
        if self._since:
            text = "advance goes on while a handler still runs after %g s, so its timers may be late"
            self._once.warning(text, BUSY_TIMEOUT_S)

    def _awaits_failover(self, now: float) -> bool:
        """Hosts that disagree about who lives run no reminders. That can take a lease, which keeps the real time."""
        leases_s = [
            node.options.lease_ms / 1000
            for node in self._nodes
            for host in node._service(EntitiesService).hosts.values()
            if not host.machine.views.is_open
        ]
        if not leases_s:
            self._failover_since = None
            return False
        if self._failover_since is None:
            self._failover_since = now
        return now - self._failover_since < max(leases_s) + BUSY_TIMEOUT_S

    def _count_messages(self) -> int:
        channels = [channel for node in self._nodes for channel in node._kernel.channels.values()]
        return sum(channel.sent_messages + channel.received_messages for channel in channels)

    @staticmethod
    def _tasks(node: Node) -> Iterator[Hashable]:
        if not node.ready:
            yield node
        yield from node._service(RemindersService).runner.work_in_progress()
        for host in node._service(EntitiesService).hosts.values():
            yield from host.work_in_progress()
