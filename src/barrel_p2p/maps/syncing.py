"""How the copy of a map catches up with the cluster, and how it delivers its writes before its node stops.

A copy has caught up when it has merged the copy of each holder, directly or through others. So the answer to a pull
names all copies that the sender has merged. A node pulls from its connected peers for as long as that brings new names,
and only then dials one of the remaining holders. Each answer covers many holders, so few dials are needed.

Erlang nodes don't say where a copy ends, so theirs counts as whole when nothing more arrives.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import BarrelError, NotConnected
from barrel_p2p.maps.holders import HOLDERS, Holders
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.replication.replica_events import CaughtUp, CopyAsked, DeliveryAsked, Outcome
from barrel_p2p.replication.service import ReplicaDriver, Replication
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.node_name import is_visitor
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.maps")

PING_S: Final = 10.0  # as long as a lease
QUIET_S: Final = 0.5  # without a part of a copy; not measured
RETRY: Final = Backoff(0.25, 4.0)  # after all remaining holders have failed
STOP_PATIENCE_S: Final = 3.0  # A stopping node gives up a peer that is silent for this time.


@dataclass(eq=False, repr=False)
class Syncing:
    """The exchanges of one node's maps.

    Attributes:
        news: Set it when members, neighbours or maps have changed, or a dial has failed.
    """

    _kernel: Kernel
    _overlay: Overlay
    _replication: Replication
    _table: MembershipTable
    _joining: JoiningService
    _holders: Holders

    def __post_init__(self) -> None:
        self.news = asyncio.Event()

    @property
    def has_joined(self) -> bool:
        needs_neighbour = is_visitor(self._kernel.name) and self._kernel.options.contact_nodes
        return self._joining.ready and bool(self._overlay.active or not needs_neighbour)

    def sources(self, name: Atom) -> list[Atom]:
        """The other nodes that may have entries of a map.

        Clients count only if no member has the map. Connected members always count, because a message of the program
        may have overtaken the news that they have opened the map.
        """
        holders = self._holders.of(name)
        known = [node for node in holders if not self._table.is_client(node)] or holders
        near = [node for node in self._overlay.active if not self._table.is_client(node) or not holders]
        unsure = [node for node in self._table.members() if self._is_near(node) or self._holders.is_unknown(node)]
        return [node for node in dict.fromkeys([*known, *near, *unsure]) if node != self._kernel.name]

    def _is_near(self, node: Atom) -> bool:
        return self._kernel.channel(node) is not None

    # --- catching up --------------------------------------------------------------------------------------------------

    async def catch_up(self, name: Atom, replica: ReplicaDriver) -> None:
        """Return when the copy has caught up, or is closed. Raises NotConnected if a source refuses this node."""
        merged: set[Atom] = set()
        failed: list[Atom] = []
        delay = 0.0
        while not replica.is_closed:
            await self._replication.filled(HOLDERS)
            torn_by = replica.machine.torn_by
            missing = [node for node in self.sources(name) if node not in merged]
            if torn_by is not None and not missing:
                if not (self._overlay.active or torn_by in merged or self._has_ended(torn_by)):
                    missing = [torn_by]  # this node may be the one that is cut off
            elif not self.has_joined:
                if refusal := self._overlay.refusal():
                    raise NotConnected(refusal)
                self.news.clear()
                await self.news.wait()
                continue
            if not missing:
                lost = [] if self._holders.of(name) else self._holders.lost(name)
                if source := torn_by or next(iter(lost), None):
                    log.warning("the map %s may lack entries, because the copy on %s is out of reach", name, source)
                return replica.tell(CaughtUp())
            if untried := [node for node in missing if node not in failed]:
                await self._pull_some(name, replica, untried, merged, failed)
            elif refusing := next(filter(self._kernel.connections.refused_by, missing), None):
                raise NotConnected(f"the map {name} can't catch up: {self._kernel.connections.away(refusing)}")
            else:
                await wait_until(lambda: replica.is_closed, self.news, delay := RETRY.after(delay))
                failed.clear()

    def _has_ended(self, node: Atom) -> bool:
        return self._table.has_stopped(node) or self._kernel.connections.failure(node) == "unreachable"

    async def _pull_some(
        self, name: Atom, replica: ReplicaDriver, missing: list[Atom], merged: set[Atom], failed: list[Atom]
    ) -> None:
        """Pull until ``merged`` grows. Connected holders are asked again, because they may be catching up too."""
        holders = self._holders.of(name)
        near = [node for node in dict.fromkeys([*missing, *holders]) if self._is_near(node) and node not in failed]
        far = self._kernel.rng.choice([node for node in missing if node in holders] or missing)
        for peer in dict.fromkeys([*near, far]):
            outcome = await self._copy_from(replica, peer)
            if outcome == "failed":
                return failed.append(peer)
            covered: Collection[Atom] = (
                missing if outcome == "complete" else () if isinstance(outcome, str) else outcome
            )
            merged.update(nodes := [peer, *filter(self._table.alive, covered)])
            replica.machine.merged.update(dict.fromkeys(nodes))
            if not merged.isdisjoint(missing) or far not in self.sources(name):
                return

    async def _copy_from(self, replica: ReplicaDriver, peer: Atom) -> Outcome:
        was_near = self._is_near(peer)
        try:
            channel = await self._kernel.connections.connect(peer, HOLDERS)
        except BarrelError:
            return "failed"
        if channel.understands(Feature.COPIES):
            outcome = await replica.pull(peer)
            if not was_near and peer not in replica.machine.partners:
                self._overlay.idle.release(peer)
            return outcome
        replica.tell(CopyAsked(peer))
        before = None
        while before != replica.machine.parts_merged:
            before = replica.machine.parts_merged
            await self._kernel.sleep(QUIET_S)
            if not await self._kernel.ping(peer, PING_S):  # the answer comes after the parts that are under way
                return "failed"
        return "partial" if self._kernel.channel(peer) is channel else "failed"

    # --- stopping -----------------------------------------------------------------------------------------------------

    async def hand_over(self, name: Atom, replica: ReplicaDriver, *, is_on_disk: bool) -> str | None:
        """Deliver the unconfirmed writes, and finish the copies that are under way. Return what has failed, or None."""
        since, replica.machine.unconfirmed = replica.machine.unconfirmed, None
        failure = None if since is None else await self._deliver(name, replica, since, is_on_disk)
        for peer in replica.machine.receivers:
            if not await self._flush(replica, peer) and self._is_near(peer):
                replica.channel_lost(peer)
                failure = f"{peer} doesn't answer"
        return failure

    async def _deliver(self, name: Atom, replica: ReplicaDriver, since: int, is_on_disk: bool) -> str | None:
        """One holder is enough, because it passes the writes on. Without any, each neighbour may have the map."""
        is_new = not self.has_joined
        with suppress(TimeoutError, NotConnected):
            async with self._kernel.timeout(STOP_PATIENCE_S):
                await self._replication.filled(HOLDERS)
                while is_new and not self._overlay.active:  # another newcomer may take the first neighbour away
                    await self._overlay.join_contacts(STOP_PATIENCE_S)
                    await self._replication.filled(HOLDERS)
        holders = sorted(
            self._holders.of(name), key=lambda node: (self._table.is_client(node), not self._is_near(node))
        )
        neighbours = self._overlay.active
        if is_new and not (holders or neighbours):
            return "it has not joined its cluster"
        may_have_arrived = False
        for peer in dict.fromkeys([*holders, *filter(self._holders.is_unknown, neighbours)]):
            if await self._kernel.ping(peer, STOP_PATIENCE_S) and (channel := self._kernel.channel(peer)) is not None:
                replica.tell(DeliveryAsked(peer, since))
                if await self._flush(replica, peer):
                    if peer in self._holders.of(name):
                        return None
                    may_have_arrived |= not channel.understands(Feature.HOLDERS)
        if may_have_arrived:
            return None
        if silent := [*self._holders.of(name), *self._holders.lost(name)]:
            return f"it can't reach {silent[0]}"
        return "no other node has it open" if neighbours and not is_on_disk else None

    async def _flush(self, replica: ReplicaDriver, peer: Atom) -> bool:
        """Return whether a peer has merged all that waits for it. It answers a ping after the earlier parts."""
        channel, is_last = self._kernel.channel(peer), False
        while channel is not None and self._kernel.channel(peer) is channel and not is_last:
            is_last = peer not in replica.machine.receivers
            if not await self._kernel.ping(peer, STOP_PATIENCE_S):
                return False
        return is_last
