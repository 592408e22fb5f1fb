"""Delivers the writes of a copy to another node before the copy is closed.

A write is *unconfirmed* until its copy has once been equal to another one. Only such writes could be lost with it. One
holder is enough for them, because that holder passes them on. If no holder is known, any neighbour may be one.

Invariant: a hand-over ends either with another copy that has, or may have, the writes, or with the reason why not. It
gives no reason if the writes stay in a member's file, or on a member that is all of its cluster.
"""

from __future__ import annotations

from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Final

from barrel_p2p.copies.holders import Everywhere, Name
from barrel_p2p.copies.sharing import Copy, Storage
from barrel_p2p.copies.syncing import Syncing
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.replication.driver import STOP_PEER_TIMEOUT_S, ReplicaDriver
from barrel_p2p.support.tasks import start_task
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Atom

NOT_JOINED: Final = "it has not joined its cluster"
ROUNDS: Final = 2  # The first one exchanges what differs, and the second one finds the copies equal.


class HandOver:
    """The last deliveries of one node's copies."""

    def __init__(self, context: ServiceContext, overlay: Overlay, table: MembershipTable, syncing: Syncing) -> None:
        self._context = context
        self._overlay = overlay
        self._table = table
        self._holders = syncing.holders
        self._syncing = syncing

    async def run(self, name: Name, copy: Copy) -> str | None:
        """Deliver the unconfirmed writes, and finish the copies that are under way. Return what has failed, or None."""
        replica = copy.replica
        awaited_cluster = self._syncing.status.awaits_cluster
        if replica.machine.unconfirmed is not None:
            await self._learn_holders(name, awaited_cluster=awaited_cluster)
        given_up = await self._compare(name, replica) if isinstance(name, Everywhere) else None
        may_know_more = replica.machine.may_know_more
        since = replica.begin_hand_over()
        failure = None
        if since is None:
            if may_know_more:
                await self._pass_on(name, replica)
        elif awaited_cluster and not (self._holders.of(name) or self._overlay.linked):
            failure = NOT_JOINED
        else:
            failure = await self._deliver(name, copy, since, given_up)
        silent = await replica.finish_copies(self._syncing.sources.is_near)
        if silent is not None:
            return f"{silent} doesn't answer"
        return failure

    async def _learn_holders(self, name: Name, *, awaited_cluster: bool) -> None:
        if not await self._syncing.joining.on_demand.join_late():
            return
        with suppress(TimeoutError):
            async with self._context.timeout(STOP_PEER_TIMEOUT_S):
                await self._syncing.read_holders(name, is_newcomer=awaited_cluster)
                while not self._overlay.linked and await self._syncing.joining.on_demand.join_late():
                    # Another newcomer has taken the neighbour away.
                    await self._syncing.read_holders(name, is_newcomer=True)

    async def _compare(self, name: Everywhere, replica: ReplicaDriver) -> Atom | None:
        """Compare with one peer, and return it if it has fallen silent.

        A round sends only what differs, and leaves our version vector, which outlasts the tombstones.
        """
        peers = map(self._table.__getitem__, self._receivers(name))
        near = (peer.name for peer in peers if self._syncing.sources.is_near(peer.name) and not peer.runs_erlang)
        peer = next(near, None)
        if peer is None or not (replica.machine.size or replica.machine.unconfirmed is not None):
            return None
        for _ in range(ROUNDS):
            await self._while_responsive(peer, replica.compare_once(peer))
            if not self._syncing.sources.is_near(peer):
                return peer
            if replica.machine.unconfirmed is None:
                break
        return None

    async def _deliver(self, name: Name, copy: Copy, since: int, given_up: Atom | None) -> str | None:
        """Offer the writes to one peer after the other. Return None if one may have them, and otherwise the reason.

        Known holders come first, and then the neighbours whose copies are unknown. Only a holder that has not been
        given up is worth a dial. The wait for a peer ends when it falls silent, unless no better one is left.
        """
        holders = self._receivers(name)
        peers = list(dict.fromkeys([*holders, *filter(self._holders.is_unknown, self._overlay.linked)]))
        may_have_arrived = False
        for peer in peers:
            if (peer == given_up or peer not in holders) and not self._syncing.sources.is_near(peer):
                continue
            is_last_hope = peer == peers[-1] or not self._table[peer].is_responsive
            delivery = copy.replica.deliver(peer, since)
            if not await (delivery if is_last_hope else self._while_responsive(peer, delivery)):
                continue
            if peer in self._holders.of(name):
                return None
            may_have_arrived |= self._lists_no_maps(peer)
        return None if may_have_arrived else self._why_undelivered(name, copy)

    def _why_undelivered(self, name: Name, copy: Copy) -> str | None:
        if silent := [*self._holders.of(name), *self._holders.lost(name)]:
            return f"it can't reach {silent[0]}"
        if not self._overlay.responsive:  # A member that is alone may be all of its cluster.
            return "it reaches no member. Check its contact_nodes" if self._context.is_client else None
        is_in_vain = copy.storage is Storage.MEMORY and copy.replica.machine.has_unshared_writes
        return "no other node has it open" if is_in_vain else None

    async def _while_responsive(self, peer: Atom, work: Coroutine[Any, Any, bool | None]) -> bool | None:
        """Give a peer up as soon as its path is silent, because another one may answer."""
        task = start_task(work)
        task.add_done_callback(lambda _: self._syncing.news.set())
        try:
            with self._syncing.waiting_for(peer):
                await wait_until(lambda: task.done() or not self._table[peer].is_responsive, self._syncing.news)
            return task.result() if task.done() else False
        finally:
            task.cancel()

    def _lists_no_maps(self, peer: Atom) -> bool:
        """An Erlang node doesn't say which maps it has open."""
        channel = self._context.channel(peer)
        return channel is not None and not channel.is_python

    async def _pass_on(self, name: Name, replica: ReplicaDriver) -> None:
        """Others probably have what this node hasn't written. So it tries no silent holder, and reports no failure."""
        for holder in self._receivers(name):
            if self._table[holder].is_responsive and await replica.deliver(holder, 0, has_writes=False):
                return

    def _receivers(self, name: Name) -> list[Atom]:
        """The holders, with the best one for a delivery first."""
        records = [self._table[node] for node in self._holders.of(name)]
        records.sort(key=lambda peer: (peer.is_client, not peer.is_responsive, not peer.is_connected))
        return [peer.name for peer in records]
