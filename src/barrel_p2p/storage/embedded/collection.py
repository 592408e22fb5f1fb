"""Removes the rows of keys that have no state, as CASPaxos does (Rystsov, 2018, section 3.1).

1. A step of the roster, a *sweep*, raises the *floor* above the promises of these rows. A key without a row has the
   floor as its promise. So a replaced process can't write there, and no epoch is given twice.
2. Every replica stores each row, and confirms that it has nothing newer. So no older state is left to win later.
3. The replicas delete the rows. They do that only during the sweep, so a host that was not a voter then can tell that
   it may have missed something. It drops all its rows before it joins again. For a host of another
   roster, see ``roster.forks``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from barrel_p2p.storage.embedded.compare import Interrupted, perform
from barrel_p2p.storage.embedded.driver import TICK_S, RosterDriver
from barrel_p2p.storage.embedded.orders import FindEmpty
from barrel_p2p.storage.embedded.roster import events
from barrel_p2p.storage.embedded.roster.roster import Group
from barrel_p2p.storage.embedded.versions import NO_VERSION, lineage
from barrel_p2p.storage.embedded.wire import Collect, Row

INTERVAL_S: Final = 1200.0  # Two attempts fit into the hour within which a deleted key is gone.
PAUSE_S: Final = 0.05  # The pause between two slices.
SWEEP_S: Final = 10.0  # The timeout for the voters to agree on a sweep.
ATTEMPTS: Final = 3  # The attempts per slice, which the sweep of another host may interrupt.


async def keep_collecting(driver: RosterDriver) -> None:
    while True:
        await driver.context.sleep(INTERVAL_S * (0.9 + 0.2 * driver.context.rng.random()))
        with suppress(Interrupted):
            await collect(driver)


async def collect(driver: RosterDriver) -> None:
    """Go once through the partitions of which this host is the first replica."""
    after = b""
    while groups := _own_groups(driver):
        found = await perform(driver, FindEmpty(after, bytes(groups)))
        if not found:
            return
        *candidates, last = found
        by_group: dict[Group, list[Row]] = {}
        for row in candidates:
            if not _is_awaited(driver, row):
                by_group.setdefault(groups[row.key[0]], []).append(row)
        for group, rows in by_group.items():
            floor = max(row.promise for row in rows) + 1
            for _ in range(ATTEMPTS):
                await _sweep(driver, floor)
                if await _remove(driver, group, rows):
                    break
        after = last.key
        await driver.context.sleep(PAUSE_S)


def _is_awaited(driver: RosterDriver, row: Row) -> bool:
    """Whether a host behind a partition may have an earlier state of this key."""
    record = driver.machine.record
    if record.roster is None or row.version == NO_VERSION or not any(fork.awaited for fork in record.forks):
        return False
    return bool(row.ancestry) or lineage(row.version) != record.roster.id


def _own_groups(driver: RosterDriver) -> dict[int, Group]:
    """A partition has to wait while one of its replicas is away."""
    machine = driver.machine
    roster = driver.machine.roster
    if roster is None or not machine.record.has_saved or driver.awaited_hosts():
        return {}
    own = machine.record.voter_id
    in_step = machine.peers.in_step(roster)
    groups = enumerate(roster.present.groups())
    return {part: group for part, group in groups if min(group) == own and group.issubset(in_step)}


async def _sweep(driver: RosterDriver, floor: int) -> None:
    """Wait until the roster is at a sweep with at least this floor, and the voters know it."""
    machine = driver.machine
    deadline = driver.context.now() + SWEEP_S
    try:
        while (roster := machine.roster) is not None and driver.context.now() < deadline:
            next_floor = max(floor, roster.floor + 1)
            if roster.is_sweep() and roster.floor >= floor:
                living_voters = machine.peers.living(roster) & roster.present.voter_ids()
                if living_voters.issubset(machine.peers.in_step(roster)):
                    return
            elif machine.wanted_floor != next_floor:
                driver.tell(events.Sweep(next_floor))
            await driver.next_change(TICK_S)
    finally:
        driver.tell(events.Sweep(0))
    raise Interrupted


async def _remove(driver: RosterDriver, group: Group, rows: Sequence[Row]) -> bool:
    """Return whether all replicas have answered under one sweep."""
    roster = driver.machine.roster
    if roster is None or any(roster.present.groups()[row.key[0]] != group for row in rows):
        raise Interrupted
    for deletes in False, True:
        request = Collect(roster.step, deletes, tuple(rows))
        rounds = await asyncio.gather(*(driver.ask(request, only=voter_id) for voter_id in sorted(group)))
        kept: set[bytes] = set()
        for round in rounds:
            if round.result != "granted":
                return False
            for reply in round.grants.values():
                kept.update(row.key for row in reply.rows)
        rows = [row for row in rows if row.key not in kept]
        if not rows:
            break
    return True
