"""Keeps the copies on this host whole and up to date, between the changes of the roster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Final

from barrel_p2p.storage.contract import PARTS
from barrel_p2p.storage.embedded.collection import keep_collecting
from barrel_p2p.storage.embedded.compare import Interrupted, pull, restore, scrub
from barrel_p2p.storage.embedded.driver import RosterDriver
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.tasks import cancel_and_wait, start_task

INTERVAL_S: Final = 900.0  # The mean time between two comparisons in the background.
SCRUB_EVERY: Final = 24  # The number of comparisons per scrub, which reads every row. The first one scrubs too.
PAUSE_S: Final = 0.2  # The pause between two slices in the background.
RETRY: Final = Backoff(1.0, INTERVAL_S)  # The backoff after a failed comparison.
AT_ONCE: Final = 32  # The number of damaged rows restored concurrently.


class Repair:
    """Compares this host with each replica that connects and with all now and then, and restores damaged rows.

    Args:
        changed: Called when ``is_current`` may have changed.
    """

    def __init__(self, driver: RosterDriver, changed: Callable[[], None]) -> None:
        self._driver = driver
        self._changed = changed
        self._compared: set[int] = set()  # since they connected
        self._failed: set[int] = set()  # These sources wait for their next attempt.
        self._retry_s = RETRY.first
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._is_closed = False
        self._has_caught_up = False
        driver.file.damage.found = self.follow

    def is_current(self) -> bool:
        """Whether this host has compared itself with the replicas that answer, at some time since its start."""
        return self._has_caught_up or not self._due()

    def is_behind(self) -> bool:
        """Whether this host has yet to compare itself with a replica that has connected, as after a partition."""
        return not self._sources() <= self._compared

    def count_lagging(self) -> int:
        machine = self._driver.machine
        if machine.roster is None:
            return 0
        able = {voter_id for voter_id, one in machine.peers.in_step(machine.roster).items() if not one.is_failing}
        if self.is_behind():
            able.discard(machine.record.voter_id)
        return len(machine.roster.present.voter_ids() - able)

    def follow(self) -> None:
        """Start what the present state of the roster and the file calls for."""
        file = self._driver.file
        machine = self._driver.machine
        if machine.roster is None or self._is_closed:
            return
        if file.unavailable_reason:
            self._compared.clear()
        self._compared &= machine.peers.names.keys()
        self._failed &= machine.peers.names.keys()
        if machine.is_sure and not machine.record.has_saved:  # nothing to catch up on
            self._has_caught_up = True
        self._ensure("background", self._in_background)
        self._ensure("collection", partial(keep_collecting, self._driver))
        if self._due() and not file.unavailable_reason:
            self._ensure("catch up", self._catch_up)
        if self._failed:
            self._ensure("retry", self._retry)
        if file.damage.to_restore:
            self._ensure("restore", self._restore)

    def _ensure(self, name: str, work: Callable[[], Coroutine[object, None, None]]) -> None:
        if name not in self._tasks or self._tasks[name].done():
            self._tasks[name] = start_task(work(), self._driver.context.runtime.loop)

    async def close(self) -> None:
        self._is_closed = True
        await cancel_and_wait(*self._tasks.values())

    def _sources(self) -> set[int]:
        machine = self._driver.machine
        if machine.roster is None or not machine.record.has_saved or not machine.is_voter():
            return set()
        in_step = machine.peers.in_step(machine.roster).keys()
        others = machine.roster.present.voter_ids() - {machine.record.voter_id}
        return in_step & others

    def _due(self) -> list[int]:
        return sorted(self._sources() - self._compared - self._failed)

    async def _catch_up(self) -> None:
        driver = self._driver
        while not driver.file.unavailable_reason and (sources := self._due()):
            step = driver.machine.roster
            source = sources[0]
            pause_s = PAUSE_S if self._has_caught_up else 0.0
            is_done = await self._pull(source, pause_s)
            if driver.machine.roster != step:
                continue
            if is_done:
                self._compared.add(source)
            else:
                self._failed.add(source)
        if not self._failed:
            self._retry_s = RETRY.first
        if not driver.awaited_hosts() and not driver.file.unavailable_reason:
            self._has_caught_up = True
        driver.file.damage.to_restore |= driver.file.damage.keys
        self.follow()
        self._changed()

    async def _retry(self) -> None:
        await self._driver.context.sleep(self._retry_s)
        self._retry_s = RETRY.after(self._retry_s)
        self._failed.clear()
        self.follow()

    async def _pull(self, source: int, pause_s: float) -> bool:
        machine = self._driver.machine
        groups = () if machine.roster is None else machine.roster.present.groups()
        both = {source, machine.record.voter_id}
        parts = bytes(part for part, group in enumerate(groups) if both <= group)
        if parts:
            try:
                await pull(self._driver, source, parts, pause_s=pause_s)
            except Interrupted:
                return False
        return True

    async def _restore(self) -> None:
        file = self._driver.file
        while file.damage.to_restore and (roster := self._driver.machine.roster) is not None:
            keys = sorted(file.damage.to_restore)[:AT_ONCE]
            file.damage.to_restore.difference_update(keys)
            restores = [restore(self._driver, roster, key) for key in keys]
            results = await asyncio.gather(*restores, return_exceptions=True)
            for result in results:
                if result is not None and not isinstance(result, Interrupted):
                    raise result

    async def _in_background(self) -> None:
        driver = self._driver
        context = self._driver.context
        passes = 0
        while True:
            await context.sleep(INTERVAL_S * (0.8 + 0.4 * context.rng.random()))
            for source in sorted(self._sources()):
                await self._pull(source, PAUSE_S)
            if passes % SCRUB_EVERY == 0:
                with suppress(Interrupted):
                    await scrub(driver, bytes(range(PARTS)), pause_s=PAUSE_S)
            passes += 1
            driver.file.damage.to_restore |= driver.file.damage.keys
            self.follow()
