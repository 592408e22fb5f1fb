"""Anti-entropy between two replicas: pages of rows are compared by digests, and only the differences are copied.

``source`` is the voter id of the other replica, and ``parts`` has one byte for each partition to compare. A row has a
state and a *promise*: the lowest epoch that may still write it. A row is *whole* if it is undamaged and has its data.
The *donors* of a roster may bring states from outside, so with such *outsiders* a majority doesn't know every save.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from barrel_p2p.storage.embedded.driver import RosterDriver
from barrel_p2p.storage.embedded.orders import Compare, Differ, Doubt, Merge, Order, Restore
from barrel_p2p.storage.embedded.roster.plan import GONE_S
from barrel_p2p.storage.embedded.roster.roster import Group, Roster, Voter, meets_every_majority
from barrel_p2p.storage.embedded.rows import is_unknown
from barrel_p2p.storage.embedded.wire import DIGESTS, Copy, Digest, List, Request, Row


class Interrupted(Exception):
    """The source or our own disk has failed, or the roster has changed."""


class TooFewCopies(Interrupted):
    """A row is damaged, and the newest whole copy may be on an absent replica. The text is for the operator."""


async def pull(
    driver: RosterDriver,
    source: int,
    parts: bytes,
    *,
    pause_s: float = 0.0,
    progress: Callable[[], None] = lambda: None,
) -> list[Row]:
    """Take over the promises and the newer states of a source. Return those of its rows that were damaged."""
    after = b""
    damaged = []
    while pages := await _ask(driver, source, parts, Digest(after, parts)):
        differing = {page.key for page in await perform(driver, Differ(after, parts, pages))}
        progress()
        for page in pages:
            if page.key <= after:
                raise Interrupted
            if page.key in differing:
                damaged += await _pull_range(driver, source, parts, after, page.key, progress)
            after = page.key
        if len(pages) < DIGESTS:
            break
        await driver.context.sleep(pause_s)
    return damaged


async def restore(driver: RosterDriver, roster: Roster, key: bytes, doubt: Row | None = None) -> None:
    """Read a key whose row is damaged somewhere from all its replicas, and keep the newest whole copy.

    Whole copies of half of the replicas have every save and every promise that a majority has acknowledged. With fewer,
    a damaged row here stays unless its version is known. ``doubt`` is the damaged row of a source, which then counts.
    """
    group = roster.present.groups()[key[0]]
    found = await _copies(driver, group, key)
    if _has_dropped(driver, key[0]):  # The damage has gone with the row, and a new copy would stay.
        driver.file.damage.keys.discard(key)
        return
    whole = {voter_id: row for voter_id, row in found.items() if row.key == key and _is_whole(row)}
    has_outsiders = not roster.present.voter_ids().issuperset(roster.donors)
    rows = sorted(whole.values(), key=lambda row: row.version, reverse=True)
    if meets_every_majority(whole, group) and not has_outsiders:
        await perform(driver, Restore(rows))
        return
    await perform(driver, Merge(rows))
    if doubt is None or (has_outsiders and any(row.size for row in rows)):
        return
    is_outdone = not is_unknown(doubt) and any(row.version >= doubt.version for row in rows)
    if not is_outdone:
        absent = [voter for voter in roster.voters() if voter.voter_id in group and voter.voter_id not in found]
        _require_given_up(driver, absent, key)
    await perform(driver, Doubt([doubt]))


async def _copies(driver: RosterDriver, group: Group, key: bytes) -> dict[int, Row]:
    """Return the row of each replica that answers."""
    rounds = await asyncio.gather(*(driver.ask(Copy([key]), only=voter_id) for voter_id in sorted(group)))
    found = {}
    for round in rounds:
        for voter_id, reply in round.grants.items():
            for row in reply.rows:
                found[voter_id] = row
    return found


def _has_dropped(driver: RosterDriver, part: int) -> bool:
    roster = driver.machine.roster
    return roster is not None and part in roster.dropped_by(driver.machine.record.voter_id)


def _require_given_up(driver: RosterDriver, absent: Sequence[Voter], key: bytes) -> None:
    """Raise ``Interrupted`` while an absent replica may still bring a whole copy."""
    awaited = [voter for voter in absent if not driver.machine.is_given_up(voter)]
    if not awaited:
        return
    if any(map(driver.machine.peers.is_alive, awaited)):
        raise Interrupted
    names = ", ".join(voter.name for voter in awaited)
    raise TooFewCopies(
        f"the roster can't change, because a copy of {driver.describe(key)} is damaged, and {names} may have the "
        f"newest whole one. Start {names}. After {GONE_S / 60:g} minutes, hosts can join and leave without it, but "
        "that key may be refused from then on"
    )


async def scrub(
    driver: RosterDriver, parts: bytes, *, pause_s: float = 0.0, progress: Callable[[], None] = lambda: None
) -> None:
    """Read every row of these partitions. The file reports the damaged ones."""
    after = b""
    while heads := await perform(driver, List(after, parts)):
        keys = [row.key for row in heads]
        after = heads[-1].key
        while keys:
            rows = await perform(driver, Copy(keys))
            keys = keys[len(rows) :]
            progress()
            await driver.context.sleep(pause_s)


async def perform(driver: RosterDriver, order: Order) -> Sequence[Row]:
    reply = await driver.file.perform(order)
    if reply.failure is not None:
        raise Interrupted
    return reply.rows


async def _pull_range(
    driver: RosterDriver, source: int, parts: bytes, after: bytes, last: bytes, progress: Callable[[], None]
) -> list[Row]:
    damaged: list[Row] = []
    while after < last and (heads := await _ask(driver, source, parts, List(after, parts))):
        damaged += [row for row in heads if row.is_damaged]
        whole = [row for row in heads if not row.is_damaged]
        needed = await perform(driver, Compare(whole))
        wanted = [row.key for row in needed]
        progress()
        while wanted:
            rows = await _ask(driver, source, parts, Copy(wanted))
            is_complete = all(row.is_damaged or _is_whole(row) for row in rows)
            if not rows or [row.key for row in rows] != wanted[: len(rows)] or not is_complete:
                raise Interrupted
            await perform(driver, Merge(rows))
            damaged += [row for row in rows if row.is_damaged]
            wanted = wanted[len(rows) :]
        if heads[-1].key <= after:
            raise Interrupted
        after = heads[-1].key
    return damaged


def _is_whole(row: Row) -> bool:
    return not row.is_damaged and len(row.data or b"") == row.size


async def _ask(driver: RosterDriver, source: int, parts: bytes, request: Request) -> Sequence[Row]:
    """Ask again if rows were collected meanwhile, because the answer could bring a deleted state back."""
    while True:
        collections = driver.file.collections
        round = await driver.ask(request, only=source)
        if round.result != "granted" or not _holds_all(driver, parts):
            raise Interrupted
        if isinstance(request, Digest) or driver.file.collections == collections:
            return round.grants[source].rows


def _holds_all(driver: RosterDriver, parts: bytes) -> bool:
    """A host drops a partition once, when it loses it. Rows that it took over afterwards would stay."""
    roster = driver.machine.roster
    if roster is None:
        return False
    own = driver.machine.record.voter_id
    sides = [side.groups() for side in roster.sides()]
    return all(any(own in groups[part] for groups in sides) for part in parts)
