"""How one of the next voters of a roster gets the states that it is to hold.

It goes through the rows of one present voter after the other, and fetches those that it lacks. So each state travels
once. A source answers only once the change is on its disk, and from then on it refuses requests of the step before.
Half of a partition's replicas therefore have every write and every promise that doesn't reach the next voters anyway.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from barrel_p2p.storage.contract import PARTS
from barrel_p2p.storage.embedded.driver import RosterDriver
from barrel_p2p.storage.embedded.roster import events
from barrel_p2p.storage.embedded.roster.roster import Roster, meets_every_majority
from barrel_p2p.storage.embedded.table import Compare, Merge, Order
from barrel_p2p.storage.embedded.wire import Copy, List, Request, Row

PAUSE_S: Final = 0.5  # The retry interval for the sources.
GRACE_S: Final = 1.0  # The sources get so long to learn of the change. Then this host says that it is stuck.


class _Interrupted(Exception):
    """The source or our own disk has failed."""


async def catch_up(driver: RosterDriver, roster: Roster) -> None:
    """Copy the states for a step of the roster. The caller cancels this when the step has changed."""
    assert roster.next is not None
    me, began = driver.machine.record.voter_id, driver.context.now()
    present, future = roster.present.groups(), roster.next.groups()
    mine = [part for part in range(PARTS) if me in future[part]]
    copied: set[int] = set()
    has_damage = False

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
                    has_damage |= await _copy(driver, roster, source, parts)
                except _Interrupted:
                    continue
                copied.add(source)
        if not any(parts_of(source) for source in sources if source not in copied):
            for source in [source for source in sources if has_damage and source not in copied]:
                with suppress(_Interrupted):  # it may have the only whole copy, and may be about to leave
                    await _copy(driver, roster, source, bytes(mine))
            driver.tell(events.CaughtUp(roster.step, "done"))
            return
        if driver.context.now() - began > GRACE_S:
            driver.tell(events.CaughtUp(roster.step, "stuck"))
        await driver.next_change(PAUSE_S)


async def _copy(driver: RosterDriver, roster: Roster, source: int, parts: bytes) -> bool:
    """Copy from one source. Return whether a row of it was damaged."""
    if source == driver.machine.record.voter_id:
        await _perform(driver, Compare(()))  # our own disk is a source too, once it has the change
        return False
    after, has_damage = b"", False
    while heads := await _ask(driver, source, List(after, parts)):
        wanted = [row.key for row in await _perform(driver, Compare(heads))]
        driver.tell(events.CaughtUp(roster.step, "busy"))
        while wanted:
            rows = await _ask(driver, source, Copy(wanted))
            if not rows or [row.key for row in rows] != wanted[: len(rows)] or not all(map(_is_whole, rows)):
                raise _Interrupted
            await _perform(driver, Merge(rows))
            has_damage |= any(row.is_damaged for row in rows)
            wanted = wanted[len(rows) :]
        if heads[-1].key <= after:
            raise _Interrupted
        after = heads[-1].key
    return has_damage


def _is_whole(row: Row) -> bool:
    return row.is_damaged or len(row.data or b"") == row.size


async def _ask(driver: RosterDriver, source: int, request: Request) -> Sequence[Row]:
    round = await driver.ask(request, only=source)
    if round.result != "granted":
        raise _Interrupted
    return round.grants[source].rows


async def _perform(driver: RosterDriver, order: Order) -> Sequence[Row]:
    reply = await driver.file.perform(order)
    if reply.failure is not None:
        raise _Interrupted
    return reply.rows
