"""Finds out whether a connected node whose lease has expired is gone, or only has a blocked event loop.

Neither node renews its lease. But the transport answers pings without the event loop, so a busy node still answers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextvars import Context
from typing import Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.peer import Peer, State
from barrel_p2p.support.tasks import Tasks
from barrel_p2p.term.types import Atom

PING_TIMEOUT_S: Final = 3.0  # Time for several retransmissions.
PING_INTERVAL_S: Final = 1.0


def is_lease_expired(peer: Peer) -> bool:
    return peer.state is State.DEAD and peer.is_connected


async def is_gone(
    context: ServiceContext, node: Atom, timeout_s: float, is_needed: Callable[[], bool] = lambda: True
) -> bool:
    """Ping the transport of a node until it fails to answer. False: nobody relies on the node any more."""
    while is_needed():
        channel = context.find_channel(node)
        if channel is None or not await channel.connection.probe(timeout_s):
            return True
        await context.sleep(PING_INTERVAL_S)
    return False


class ExpiredLeases:
    """The connected nodes whose leases have ended. ``on_gone`` gets each whose transport has failed to answer."""

    def __init__(self, context: ServiceContext, on_gone: Callable[[Atom], None]) -> None:
        self._context = context
        self._on_gone = on_gone
        self._tasks = Tasks(context.runtime.loop)
        self._watches: dict[Atom, asyncio.Task[None] | None] = {}  # until the peer has a lease, or is gone

    def __iter__(self) -> Iterator[Atom]:
        return iter(self._watches)

    def stop(self) -> None:
        self._tasks.cancel()

    def update(self, peer: Peer) -> None:
        if is_lease_expired(peer):
            self._watches.setdefault(peer.name, None)
        elif (watch := self._watches.pop(peer.name, None)) is not None:
            watch.cancel()

    def may_compute(self, peer: Peer) -> bool:
        """Whether a node lacks only its lease. It is pinged from now on, because somebody relies on the answer."""
        return is_lease_expired(peer) and not self.watch(peer.name).done()

    def watch(self, node: Atom) -> asyncio.Task[None]:
        """The task that pings a node until it is gone."""
        task = self._watches.get(node)
        if task is None:
            task = self._watches[node] = self._tasks.start(self._watch(node), Context())
        return task

    async def _watch(self, node: Atom) -> None:
        if await is_gone(self._context, node, PING_TIMEOUT_S):
            self._on_gone(node)
