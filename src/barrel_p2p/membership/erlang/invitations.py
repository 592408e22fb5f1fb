"""Keeps nodes of the Erlang library in the overlay (Erlang-0.1.0).

Such a node can't replace a neighbour, so a rolling restart of the Python nodes could cut it off for good. Each member
has a channel to it, and offers it a free place at once. A shuffle would bring its name too late for the next restart.

The node can still lose all its neighbours. Its heartbeats travel through the overlay, so it is isolated if it answers
without a lease. That also holds for several Erlang nodes that have only each other. Then a member makes room for it.
"""

from __future__ import annotations

import logging
from typing import Final

from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.errors import BarrelError
from barrel_p2p.membership.erlang.channels import SPREAD_S
from barrel_p2p.membership.erlang.tasks import ErlangTasks
from barrel_p2p.membership.peer import Peer
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.hyparview.links import NEIGHBOR_TIMEOUT
from barrel_p2p.overlay.hyparview.passive import MAX_BACKOFF
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.membership")

RETRY: Final = Backoff(NEIGHBOR_TIMEOUT, MAX_BACKOFF)  # The node may have no free place, or its library may be stopped.


class ErlangInvitations(NodeService):
    """Offers this member as a neighbour to the connected Erlang members."""

    def __init__(self, context: ServiceContext, overlay: Overlay, membership: Membership) -> None:
        self._context = context
        self._overlay = overlay
        self._table = membership.table
        self._offers = ErlangTasks(context, membership, self._offer)
        self._invitations = ErlangTasks(context, membership, self._keep_inviting, _has_lost_lease)

    async def stop(self) -> None:
        await self._offers.stop()
        await self._invitations.stop()

    async def _offer(self, node: Atom) -> None:
        self._overlay.offer_free_place(node)

    async def _keep_inviting(self, node: Atom) -> None:
        delay = 0.0
        while True:
            await self._invite(node)
            delay = RETRY.after(delay)
            await self._context.sleep(delay)

    async def _invite(self, node: Atom) -> None:
        """Wait for an answer of the node's overlay first. A hung node must not displace a healthy neighbour."""
        try:
            await self._context.rpc(node, "barrel_p2p", "active_view", [], None)
        except BarrelError as error:
            log.debug("%s can't return to the overlay: %s", node, error, extra={"peer": node})
            return
        # All members see the lease end at once, and one invitation is enough.
        jitter = self._context.rng.uniform(0, SPREAD_S * self._table.member_count)
        await self._context.sleep(jitter)
        self._overlay.invite(node)


def _has_lost_lease(peer: Peer) -> bool:
    return peer.library == "erlang" and not peer.is_alive
