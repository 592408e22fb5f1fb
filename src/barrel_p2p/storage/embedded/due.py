"""Finds the records that are due in the indexes of the replicas.

Each voter is asked on its own, so a partition without a majority delays no other partition. A stored record is on a
majority of its replicas. So the answers of any majority have it, perhaps beside an outdated time.
"""

from __future__ import annotations

import asyncio

from msgspec import Struct

from barrel_p2p.storage.contract import unavailable
from barrel_p2p.storage.due import Found
from barrel_p2p.storage.embedded.driver import RosterDriver
from barrel_p2p.storage.embedded.roster.roster import are_majorities
from barrel_p2p.storage.embedded.wire import PAGE, Due


class _DueKey(Struct, frozen=True, order=True):
    due_ms: int
    key: bytes


class ReplicaIndexes:
    """The ``DueIndex`` of one kind."""

    def __init__(self, driver: RosterDriver) -> None:
        self._driver = driver

    async def is_usable(self) -> bool:
        return True

    async def find(self, kind: str, parts: bytes, until_ms: int, found: Found) -> None:
        roster = self._driver.machine.roster
        if roster is None or self._driver.awaited_hosts():
            raise unavailable("the hosts are still bootstrapping their roster, or copying states")
        groups = roster.groups()
        held: dict[int, set[int]] = {}
        for part in parts:
            for group in groups[part]:
                for voter_id in group:
                    held.setdefault(voter_id, set()).add(part)
        voter_ids = sorted(held)
        searches = [self._ask(voter_id, bytes(sorted(held[voter_id])), until_ms, found) for voter_id in voter_ids]
        outcomes = await asyncio.gather(*searches)
        answered = {voter_id for voter_id, is_complete in zip(voter_ids, outcomes, strict=True) if is_complete}
        if not all(are_majorities(answered, groups[part]) for part in parts):
            raise unavailable("no majority of the replicas has answered")

    async def _ask(self, voter_id: int, parts: bytes, until_ms: int, found: Found) -> bool:
        """Return whether the voter has listed all."""
        request = Due(parts, until_ms, 0, b"")
        while True:
            round = await self._driver.ask(request, only=voter_id)
            if round.result != "granted":
                return False
            page = [_DueKey(due_ms=row.promise, key=row.key) for row in round.grants[voter_id].rows]
            for entry in page:
                await found(entry.key, entry.due_ms)
            if len(page) < PAGE:
                return True
            last = page[-1]
            if last <= _DueKey(request.after_ms, request.after):
                return False
            request = Due(parts, until_ms, last.due_ms, last.key)
