"""How one of the next voters of a roster gets the states that it is to hold.

It goes through the rows of one present voter after the other, and fetches those that it lacks. So each state travels
once. A source answers only once the change is on its disk, and from then on it refuses requests of the step before.
Half of a partition's replicas therefore have every write and every promise that doesn't reach the next voters anyway.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from barrel_p2p.storage.contract import PARTS
from barrel_p2p.storage.embedded.compare import Interrupted, TooFewCopies, perform, pull, restore, scrub
from barrel_p2p.storage.embedded.driver import RosterDriver
from barrel_p2p.storage.embedded.orders import Compare
from barrel_p2p.storage.embedded.roster import events
from barrel_p2p.storage.embedded.roster.roster import Roster, meets_every_majority
from barrel_p2p.storage.embedded.wire import Row

PAUSE_S: Final = 0.5  # The retry interval for the sources.
GRACE_S: Final = 1.0  # How long the sources get to learn of a change, before this host reports that it is stuck.


async def catch_up(driver: RosterDriver, roster: Roster, stalled: Callable[[str], None]) -> None:
    """Copy the states for a step of the roster. The caller cancels this when the step has changed.

    Args:
        stalled: Gets the reason if the change has to wait for a dead host.
    """
    assert roster.next is not None
    me, began = driver.machine.record.voter_id, driver.context.now()
    present, future = roster.present.groups(), roster.next.groups()
    mine = [part for part in range(PARTS) if me in future[part]]
    only_mine = bytes(part for part in mine if len(future[part]) == 1 < len(present[part]))
    copied: set[int] = set()
    damaged: deque[tuple[bytes, Row | None]] = deque()  # each key with the damaged row of a source, unless it is ours

    async def copy(source: int, parts: bytes) -> None:
        if source != me:
            damaged.extend((row.key, row) for row in await pull(driver, source, parts, progress=progress))
            return
        await perform(driver, Compare(()))  # our own disk is a source too, once it has the change
        if only_mine:  # this is the last chance to mend these rows
            await scrub(driver, only_mine, progress=progress)

    def progress() -> None:
        driver.tell(events.CaughtUp(roster.step, "busy"))

    def parts_of(source: int) -> bytes:
        if source in roster.donors or source == me:
            return bytes(mine)
        lacking = (part for part in mine if present[part] != future[part])
        return bytes(p for p in lacking if source in present[p] and not meets_every_majority(copied, present[p]))

    nearest_first = sorted(roster.present.holders(), key=lambda voter_id: voter_id ^ me)
    sources = dict.fromkeys([me, *roster.donors, *nearest_first])
    has_copied = False
    while True:
        for source in sources:
            if source not in copied and (parts := parts_of(source)):
                try:
                    await copy(source, parts)
                except Interrupted:
                    continue
                copied.add(source)
        if not any(parts_of(source) for source in sources if source not in copied):
            if not has_copied:
                has_copied = True
                damaged.extendleft((key, None) for key in sorted(driver.file.damaged))
            try:  # the only whole copy may be on a host that is about to leave
                while damaged:
                    await restore(driver, roster, *damaged[0])
                    damaged.popleft()
                    progress()
            except TooFewCopies as error:
                stalled(str(error))
            except Interrupted:
                pass
            else:
                driver.tell(events.CaughtUp(roster.step, "done"))
                return
        if driver.context.now() - began > GRACE_S:
            driver.tell(events.CaughtUp(roster.step, "stuck"))
        await driver.next_change(PAUSE_S)
