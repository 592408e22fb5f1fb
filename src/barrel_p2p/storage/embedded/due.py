"""Finds the records that are due in the indexes of the replicas.

Each voter is asked on its own, so a partition without a majority delays no other partition. A stored record is on a
majority of its replicas. So the answers of any majority have it, perhaps beside an outdated time.
"""

from __future__ import annotations

import asyncio

from barrel_p2p.storage.contract import unavailable
from barrel_p2p.storage.due import Found
from barrel_p2p.storage.embedded.driver import RosterDriver
from barrel_p2p.storage.embedded.roster.roster import are_majorities
from barrel_p2p.storage.embedded.wire import PAGE, Due


class ReplicaIndexes:
    """The ``DueIndex`` of one kind."""

    def __init__(self, driver: RosterDriver) -> None:
        self._driver = driver

    async def is_usable(self) -> bool:
        return True

    async def find(self, kind: str, parts: bytes, until_ms: int, found: Found) -> None:
        roster = self._driver.machine.roster
        if roster is None or self._driver.awaited_hosts():
            raise unavailable("the hosts are still founding their roster, or copying states")
        groups = roster.groups()
        held: dict[int, set[int]] = {}
        for part in parts:
            for group in groups[part]:
                for voter_id in group:
                    held.setdefault(voter_id, set()).add(part)
        outcomes = await asyncio.gather(
            *(self._ask(voter_id, bytes(sorted(held[voter_id])), until_ms, found) for voter_id in sorted(held))
        )
        answered = {voter_id for voter_id, is_complete in zip(sorted(held), outcomes, strict=True) if is_complete}
        if not all(are_majorities(answered, groups[part]) for part in parts):
            raise unavailable("no majority of the replicas has answered")

    async def _ask(self, voter_id: int, parts: bytes, until_ms: int, found: Found) -> bool:
        """Return whether the voter has listed all."""
        request = Due(parts, until_ms, 0, b"")
        while (round := await self._driver.ask(request, only=voter_id)).result == "granted":
            rows = round.grants[voter_id].rows
            for row in rows:
                await found(row.key, row.promise)
            if len(rows) < PAGE:
                return True
            if (rows[-1].promise, rows[-1].key) <= (request.after_ms, request.after):
                break
            request = Due(parts, until_ms, rows[-1].promise, rows[-1].key)
        return False
