"""How a copy of a map delivers its writes before it ends.

A write is *unconfirmed* until its copy has once been equal to another one. Only such writes can end with the copy. One
holder is enough for them, because that holder passes them on. Without a holder that is known, any neighbour may be one.

Invariant: a hand-over ends either with another copy that has, or may have, the writes, or with the reason why not. It
gives no reason if the writes stay in a member's file, or on a member that is all of its cluster.
"""

from __future__ import annotations

from contextlib import suppress

from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import NotConnected
from barrel_p2p.maps.holders import HOLDERS, Holders, Name
from barrel_p2p.maps.syncing import Syncing
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.replication.driver import STOP_PATIENCE_S, ReplicaDriver
from barrel_p2p.replication.service import Replication
from barrel_p2p.term.types import Atom


class HandOver:
    """The last deliveries of one node's maps."""

    def __init__(
        self,
        kernel: Kernel,
        overlay: Overlay,
        replication: Replication,
        membership: Membership,
        holders: Holders,
        syncing: Syncing,
    ) -> None:
        self._kernel = kernel
        self._overlay = overlay
        self._replication = replication
        self._table = membership.table
        self._holders = holders
        self._syncing = syncing

    async def run(self, name: Name, replica: ReplicaDriver, *, is_volatile: bool) -> str | None:
        """Deliver the unconfirmed writes, and finish the copies that are under way. Return what has failed, or None.

        ``is_volatile``: no file keeps the copy.
        """
        may_know_more = replica.machine.may_know_more
        since = replica.begin_hand_over()
        failure = None
        if since is not None:
            failure = await self._deliver(name, replica, since, is_volatile)
        elif may_know_more:
            await self._pass_on(name, replica)
        silent = await replica.finish_copies(self._syncing.sources.is_near)
        if silent is not None:
            return f"{silent} doesn't answer"
        return failure

    async def _deliver(self, name: Name, replica: ReplicaDriver, since: int, is_volatile: bool) -> str | None:
        is_new = not self._syncing.has_joined
        await self._learn_holders(name, is_new=is_new)
        holders = self._receivers(name)
        neighbours = self._overlay.linked
        if is_new and not (holders or neighbours):
            return "it has not joined its cluster"
        possible = filter(self._holders.is_unknown, neighbours)
        may_have_arrived = False
        for peer in dict.fromkeys([*holders, *possible]):
            is_hopeless = peer not in holders and not self._syncing.sources.is_near(peer)
            if is_hopeless or not await replica.deliver(peer, since):
                continue
            if peer in self._holders.of(name):
                return None
            may_have_arrived |= self._lists_no_maps(peer)
        if may_have_arrived:
            return None
        if silent := [*self._holders.of(name), *self._holders.lost(name)]:
            return f"it can't reach {silent[0]}"
        if is_volatile and neighbours:
            return "no other node has it open"
        if is_volatile and self._kernel.is_client:  # A member that is alone may be all of its cluster.
            return "it is not in a cluster. Check its contact_nodes"
        return None

    async def _learn_holders(self, name: Name, *, is_new: bool) -> None:
        """A short script may end before it has joined. It joins now, for a limited time."""
        with suppress(TimeoutError, NotConnected):
            async with self._kernel.timeout(STOP_PATIENCE_S):
                await self._replication.filled(HOLDERS)
                while is_new and not self._overlay.linked:  # another newcomer may take the first neighbour away
                    await self._overlay.join_contacts(STOP_PATIENCE_S)
                    await self._replication.filled(HOLDERS)
                if is_new:
                    await self._syncing.await_leases(name)

    def _lists_no_maps(self, peer: Atom) -> bool:
        """An Erlang node doesn't say which maps it has open."""
        channel = self._kernel.channel(peer)
        return channel is not None and not channel.is_python

    async def _pass_on(self, name: Name, replica: ReplicaDriver) -> None:
        """Others probably have what this node hasn't written. So it tries no silent holder, and reports no failure."""
        for holder in self._receivers(name):
            if self._table[holder].is_responsive and await replica.deliver(holder, 0):
                return

    def _receivers(self, name: Name) -> list[Atom]:
        """The holders, with the best one for a delivery first."""
        records = [self._table[node] for node in self._holders.of(name)]
        records.sort(key=lambda peer: (peer.is_client, not peer.is_responsive, not peer.is_connected))
        return [peer.name for peer in records]
