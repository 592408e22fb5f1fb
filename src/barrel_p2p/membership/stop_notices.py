"""Makes sure that a member that stays gets the stop notice of this one, even if all its neighbours stop too.

A *stop notice* is a last heartbeat that ends the lease at once. A member that stops sends it and then a ping, first to
its neighbours and then to other members. A member whose processes have ended sends no pong, but its own stop notice. A
pong proves that a member has received our stop notice. That member passes it on even if it stops.

Stopping members share all stop notices at once. So if the whole cluster stops, they soon know that nobody stays.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.heartbeats import HEARTBEATS
from barrel_p2p.membership.node_leases import NodeLeases
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.term.types import Atom

SEARCH_S: Final = 1.0  # The longest search. A lost notice only costs the others a lease and a warning.
ROUND_S: Final = 0.3  # Further members are asked after a round trip around the world.
ROUND_SIZE: Final = 8  # If a quarter of the members stay, nine of ten rounds find one.


class StopNotices:
    def __init__(self, context: ServiceContext, leases: NodeLeases, table: MembershipTable) -> None:
        self._context = context
        self._leases = leases
        self._table = table
        # An entry stays until this node has stopped.
        self._told: dict[Atom, set[Atom]] = {}  # whose stop notices each peer has got from this node
        self._pings: dict[Atom, asyncio.Task[None]] = {}  # until this node has stopped
        self._is_handed_over = False
        self._news = asyncio.Event()

    async def hand_over(self, neighbours: list[Atom]) -> None:
        """Wait until a member that stays has our stop notice, or all members have been told."""
        candidates = self._candidates()
        near = [peer for peer in candidates if peer in neighbours]
        if near == candidates:
            for peer in near:
                self._tell(peer)
            return
        try:
            with suppress(TimeoutError):
                async with self._context.timeout(SEARCH_S):
                    await self._search(near)
        finally:
            await cancel_and_wait(*self._pings.values())

    def heard_from(self, peer: Atom) -> None:
        """The sender of heartbeats may be searching too, and must not wait for a node that has stopped."""
        if peer not in self._told and not self._leases.alive(self._context.name):
            self._tell(peer)

    def leases_changed(self) -> None:
        self._news.set()

    async def _search(self, neighbours: list[Atom]) -> None:
        if neighbours:
            await self._ask(neighbours)
        while not (self._is_handed_over or self._is_over()):
            others = self._candidates()
            await self._ask(self._context.rng.sample(others, min(len(others), ROUND_SIZE)))

    async def _ask(self, peers: list[Atom]) -> None:
        """One round. It goes on even if all these peers stop, because they may bring the notices of all others."""
        for peer in peers:
            self._tell(peer, dial=True)
            self._pings[peer] = start_task(self._ping(peer))
        with suppress(TimeoutError):
            async with self._context.timeout(ROUND_S):
                while not self._is_over():
                    await self._share_news()

    async def _share_news(self) -> None:
        await self._news.wait()
        self._news.clear()
        for peer in self._told:
            self._tell(peer)

    async def _ping(self, peer: Atom) -> None:
        if await self._context.ping(peer, SEARCH_S) and self._leases.alive(peer):
            self._is_handed_over = True
        self._news.set()

    def _is_over(self) -> bool:
        awaited = [peer for peer, ping in self._pings.items() if self._leases.alive(peer) and not ping.done()]
        if self._is_handed_over:  # A peer would warn of a handshake that breaks off.
            return all(map(self._context.is_connected, awaited))
        return not (awaited or self._candidates())

    def _candidates(self) -> list[Atom]:
        """The members that may stay, and haven't been asked. The records can lag behind the leases."""
        living = filter(self._leases.alive, self._table.python_members())
        return [peer for peer in living if peer not in self._pings and self._table[peer].is_responsive]

    def _tell(self, peer: Atom, *, dial: bool = False) -> None:
        if not (dial or self._context.is_connected(peer)):
            return
        told = self._told.setdefault(peer, set())
        notices = {node: notice for node, notice in self._leases.stop_notices().items() if node not in told}
        if notices:
            told.update(notices)
            self._context.send(peer, HEARTBEATS, notices, dial=dial)
