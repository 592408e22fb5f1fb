"""How one of the next voters of a roster gets the states that it is to hold.

It goes through the rows of one present voter after the other, and fetches those that it lacks. So each state travels
once. A source answers only once the change is on its disk, and from then on it refuses requests of the step before.
Half of a partition's replicas therefore have every write and every promise that doesn't reach the next voters anyway.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec import Struct

from barrel_p2p.storage.contract import PARTS
from barrel_p2p.storage.embedded.compare import Interrupted, TooFewCopies, perform, pull, restore, scrub
from barrel_p2p.storage.embedded.driver import RosterDriver
from barrel_p2p.storage.embedded.orders import Compare
from barrel_p2p.storage.embedded.roster import events
from barrel_p2p.storage.embedded.roster.roster import Roster, meets_every_majority
from barrel_p2p.storage.embedded.wire import Row

PAUSE_S: Final = 0.5  # The retry interval for the sources.
GRACE_S: Final = 1.0  # How long the sources get to learn of a change, before this host reports that it is stuck.


class _Damage(Struct, frozen=True):
    """A key with the damaged row of a source. ``row`` is None if our own row is the damaged one."""

    key: bytes
    row: Row | None = None


async def catch_up(driver: RosterDriver, roster: Roster, stalled: Callable[[str], None]) -> None:
    """Copy the states for a step of the roster. The caller cancels this when the step has changed.

    Args:
        stalled: Gets the reason if the change has to wait for a dead host.
    """
    transfer = _Transfer(driver, roster)
    await transfer.copy_states()
    await transfer.restore_damaged(stalled)
    driver.tell(events.CaughtUp(roster.step, "done"))


class _Transfer:
    """The two phases of catching up. Each retries until it succeeds."""

    def __init__(self, driver: RosterDriver, roster: Roster) -> None:
        assert roster.next is not None
        self._driver = driver
        self._roster = roster
        self._own = driver.machine.record.voter_id
        self._began = driver.context.now()
        self._present = roster.present.groups()
        self._future = roster.next.groups()
        self._parts = bytes(part for part in range(PARTS) if self._own in self._future[part])
        self._copied: set[int] = set()  # sources
        self._damaged: deque[_Damage] = deque()

    async def copy_states(self) -> None:
        nearest_first = sorted(self._roster.present.holders(), key=lambda voter_id: voter_id ^ self._own)
        sources = dict.fromkeys([self._own, *self._roster.donors, *nearest_first])
        while True:
            for source in sources:
                with suppress(Interrupted):
                    await self._copy_from(source)
            if not any(self._needed_parts(source) for source in sources):
                return
            await self._pause()

    async def restore_damaged(self, stalled: Callable[[str], None]) -> None:
        """The change waits for this, because the only whole copy may be on a host that is about to leave."""
        self._damaged.extendleft(_Damage(key) for key in sorted(self._driver.file.damage.keys))
        while self._damaged:
            damage = self._damaged[0]
            try:
                await restore(self._driver, self._roster, damage.key, damage.row)
            except Interrupted as error:
                if isinstance(error, TooFewCopies):
                    stalled(str(error))
                await self._pause()
            else:
                self._damaged.popleft()
                self._report_progress()

    def _needed_parts(self, source: int) -> bytes:
        if source in self._copied:
            return b""
        if source in self._roster.donors or source == self._own:
            return self._parts
        needed = []
        for part in self._parts:
            group = self._present[part]
            if group != self._future[part] and source in group and not meets_every_majority(self._copied, group):
                needed.append(part)
        return bytes(needed)

    async def _copy_from(self, source: int) -> None:
        parts = self._needed_parts(source)
        if not parts:
            return
        if source == self._own:
            await self._check_own_disk()
        else:
            damaged = await pull(self._driver, source, parts, progress=self._report_progress)
            self._damaged.extend(_Damage(row.key, row) for row in damaged)
        self._copied.add(source)

    async def _check_own_disk(self) -> None:
        await perform(self._driver, Compare(()))  # our own disk is a source too, once it has the change
        last_copies = bytes(part for part in self._parts if len(self._future[part]) == 1 < len(self._present[part]))
        if last_copies:  # this is the last chance to repair these rows
            await scrub(self._driver, last_copies, progress=self._report_progress)

    def _report_progress(self) -> None:
        self._driver.tell(events.CaughtUp(self._roster.step, "busy"))

    async def _pause(self) -> None:
        if self._driver.context.now() - self._began > GRACE_S:
            self._driver.tell(events.CaughtUp(self._roster.step, "stuck"))
        await self._driver.next_change(PAUSE_S)
