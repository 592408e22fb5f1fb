"""How one of the next voters of a roster gets the states that it is to hold.

It goes through the rows of one present voter after the other, and fetches those that it lacks. So each state travels
once. A source answers only once the change is on its disk, and from then on it refuses requests of the step before.
Half of a partition's replicas therefore have every write and every promise that doesn't reach the next voters anyway.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from barrel_p2p.storage.contract import PARTS
from barrel_p2p.storage.embedded.compare import Interrupted, perform, pull, restore
from barrel_p2p.storage.embedded.driver import RosterDriver
from barrel_p2p.storage.embedded.orders import Compare
from barrel_p2p.storage.embedded.roster import events
from barrel_p2p.storage.embedded.roster.roster import Roster, meets_every_majority
from barrel_p2p.storage.embedded.wire import Row

PAUSE_S: Final = 0.5  # The retry interval for the sources.
GRACE_S: Final = 1.0  # The sources get so long to learn of the change. Then this host says that it is stuck.


async def catch_up(driver: RosterDriver, roster: Roster) -> None:
    """Copy the states for a step of the roster. The caller cancels this when the step has changed."""
    assert roster.next is not None
    me, began = driver.machine.record.voter_id, driver.context.now()
    present, future = roster.present.groups(), roster.next.groups()
    mine = [part for part in range(PARTS) if me in future[part]]
    copied: set[int] = set()
    damaged: list[Row] = []

    def parts_of(source: int) -> bytes:
        if source in roster.donors or source == me:
            return bytes(mine)
        lacking = (part for part in mine if present[part] != future[part])
        return bytes(p for p in lacking if source in present[p] and not meets_every_majority(copied, present[p]))

    sources = list(
        dict.fromkeys([me, *roster.donors, *sorted(roster.present.holders(), key=lambda voter_id: voter_id ^ me)])
    )
    while True:
        for source in sources:
            if source not in copied and (parts := parts_of(source)):
                try:
                    damaged += await _copy(driver, roster, source, parts)
                except Interrupted:
                    continue
                copied.add(source)
        if not any(parts_of(source) for source in sources if source not in copied):
            with suppress(Interrupted):  # the only whole copy may be on a host that is about to leave
                for key, doubt in [
                    *((key, None) for key in sorted(driver.file.damaged)),
                    *((r.key, r) for r in damaged),
                ]:
                    await restore(driver, roster, key, doubt)
                    driver.tell(events.CaughtUp(roster.step, "busy"))
                driver.tell(events.CaughtUp(roster.step, "done"))
                return
        if driver.context.now() - began > GRACE_S:
            driver.tell(events.CaughtUp(roster.step, "stuck"))
        await driver.next_change(PAUSE_S)


async def _copy(driver: RosterDriver, roster: Roster, source: int, parts: bytes) -> list[Row]:
    """Copy from one source. Return its damaged rows."""
    if source == driver.machine.record.voter_id:
        await perform(driver, Compare(()))  # our own disk is a source too, once it has the change
        return []
    return await pull(driver, source, parts, progress=lambda: driver.tell(events.CaughtUp(roster.step, "busy")))
