"""How the copy of a map catches up with the cluster, and how it delivers its writes before its node stops.

A copy has caught up when it has merged the copy of each holder, directly or through others. So the answer to a pull
names all copies that the sender has merged. A node pulls from its connected peers for as long as that brings new names,
and only then dials one of the remaining holders. Each answer covers many holders, so few dials are needed.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import AbstractContextManager, suppress
from typing import Final
from weakref import WeakSet

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import NotConnected
from barrel_p2p.maps.holders import HOLDERS, Holders, Name
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.pulling import pull
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.replication.driver import STOP_PATIENCE_S, ReplicaDriver
from barrel_p2p.replication.replica_events import CaughtUp, CopiesMerged, MapPulled, Outcome
from barrel_p2p.replication.service import Replication
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.maps")

RETRY: Final = Backoff(0.25, 4.0)  # after all remaining holders have failed


class Syncing:
    """The exchanges of one node's maps.

    Attributes:
        news: Set it when records of peers, neighbours or maps have changed.
        is_stopped: The node has closed its maps. A map that is opened later has nobody to catch up with.
        caught_up_with_peers: The copies that have caught up, and not just because their node was alone.
    """

    def __init__(
        self,
        kernel: Kernel,
        overlay: Overlay,
        replication: Replication,
        membership: Membership,
        joining: JoiningService,
        holders: Holders,
    ) -> None:
        self._kernel = kernel
        self._overlay = overlay
        self._replication = replication
        self._membership = membership
        self._table = membership.table
        self._joining = joining
        self._holders = holders
        self.news = asyncio.Event()
        self.is_stopped = False
        self.caught_up_with_peers: WeakSet[ReplicaDriver] = WeakSet()

    @property
    def has_joined(self) -> bool:
        needs_neighbour = self._kernel.is_client and self._kernel.options.contact_nodes
        return self._joining.ready and bool(self._overlay.linked or not needs_neighbour)

    def sources(self, name: Atom) -> list[Atom]:
        """The other nodes that may have entries of a map.

        Clients count only if no member has the map. Connected members count while they answer, because a message of
        the program may have overtaken the news that they have opened the map.
        """
        holders = self._holders.of(name)
        known = [node for node in holders if not self._table[node].is_client] or holders
        near = [node for node in self._overlay.responsive if not self._table[node].is_client or not holders]
        linked = [node for node in self._overlay.linked if not self._table[node].is_client]
        members = dict.fromkeys([*self._table.members(), *linked])
        unsure = [node for node in members if self.is_near(node) or self._holders.is_unknown(node)]
        nodes = dict.fromkeys([*known, *near, *unsure])
        return [node for node in nodes if node != self._kernel.name and not self._is_gone(node, holders)]

    def _is_gone(self, node: Atom, holders: list[Atom]) -> bool:
        """A dial to a wrong port must not make the copy of a living holder count as empty."""
        peer = self._table[node]
        if peer.may_have_wrong_address and node in holders:
            return False
        return self._table.is_gone(peer)

    def is_near(self, node: Atom) -> bool:
        peer = self._table[node]
        return peer.is_connected and peer.is_responsive

    async def _await_leases(self, name: Name) -> None:
        """A newcomer may get the holders of a map before their leases, and must not take them for dead."""
        if self._holders.lost(name):
            await self._replication.compared(STOP_PATIENCE_S)

    # --- catching up --------------------------------------------------------------------------------------------------

    async def catch_up(self, name: Atom, replica: ReplicaDriver) -> None:
        """Return when the copy has caught up, or is closed. Raises NotConnected if a source refuses this node."""
        merged: set[Atom] = set()
        failed: list[Atom] = []
        delay = 0.0
        has_leases = False
        while not (replica.is_closed or self.is_stopped):
            await self._replication.filled(HOLDERS)
            incomplete_from = replica.machine.incomplete_from
            missing = [node for node in self.sources(name) if node not in merged]
            if incomplete_from is not None and not missing:
                has_exited = self._table[incomplete_from].has_exited
                if not (self._overlay.responsive or incomplete_from in merged or has_exited):
                    missing = [incomplete_from]  # this node may be the one that is cut off
            elif not self.has_joined:
                if refusal := self._overlay.refusal():
                    raise NotConnected(refusal)
                self.news.clear()
                await self.news.wait()
                continue
            if not missing and not has_leases:
                await self._await_leases(name)
                has_leases = True
                continue
            if not missing:
                self._warn_if_incomplete(name, incomplete_from)
                replica.tell(CaughtUp())
                if merged:
                    self.caught_up_with_peers.add(replica)
                return
            if untried := [node for node in missing if node not in failed]:
                await self._pull_some(name, replica, untried, merged, failed)
            elif refusing := next(filter(self._kernel.connections.refused_by, missing), None):
                raise NotConnected(f"the map {name} can't catch up: {self._kernel.connections.away(refusing)}")
            else:
                delay = RETRY.after(delay)
                await self.wait_for_change(name, replica, delay)
                failed.clear()

    async def wait_for_change(self, name: Atom, replica: ReplicaDriver, timeout: float) -> None:
        def ways() -> list[tuple[Atom, bool]]:
            return [(node, self.is_near(node)) for node in self.sources(name)]

        before = ways()
        await wait_until(lambda: replica.is_closed or ways() != before, self.news, timeout)

    def _warn_if_incomplete(self, name: Atom, incomplete_from: Atom | None) -> None:
        holders = self._holders.of(name)
        lost = [] if incomplete_from is None else [incomplete_from]
        if all(self._table.is_gone(self._table[node]) for node in holders):
            lost += holders + self._holders.lost(name)
        if lost:
            log.warning("the map %s may lack entries, because the copy on %s is out of reach", name, lost[0])

    async def _pull_some(
        self, name: Atom, replica: ReplicaDriver, missing: list[Atom], merged: set[Atom], failed: list[Atom]
    ) -> None:
        """Pull until ``merged`` grows. Connected holders are asked again, because they may be catching up too."""
        holders = self._holders.of(name)
        near = [node for node in dict.fromkeys([*missing, *holders]) if self.is_near(node) and node not in failed]
        far = self._kernel.rng.choice([node for node in missing if node in holders] or missing)
        for peer in dict.fromkeys([*near, far]):
            outcome = await self._copy_from(replica, peer)
            if outcome == "failed":
                failed.append(peer)
                return
            covered = [peer]
            if outcome == "complete":
                covered += missing
            elif isinstance(outcome, MapPulled):
                covered += filter(self._table.alive, outcome.covered)
            merged.update(covered)
            replica.tell(CopiesMerged(covered))
            if not merged.isdisjoint(missing) or far not in self.sources(name):
                return

    async def _copy_from(self, replica: ReplicaDriver, peer: Atom) -> Outcome:
        was_near = self.is_near(peer)
        outcome = await pull(self._membership, replica, peer)
        if not was_near and peer not in replica.machine.partners:
            self._overlay.idle.release(peer)
        return outcome

    # --- the copy of one member ---------------------------------------------------------------------------------------

    async def learn_holders(self, name: Atom, replica: ReplicaDriver) -> None:
        """Wait until ``members`` can be trusted, or the replica is closed."""
        await wait_until(lambda: self.has_joined or replica.is_closed, self.news)
        await self._replication.filled(HOLDERS)
        if not self._holders.of(name):
            await self._await_leases(name)

    def members(self, name: Atom) -> list[Atom]:
        """The other members that may have a map, the best one to ask first."""
        holders = self._holders.of(name)
        members = [node for node in self.sources(name) if not self._table[node].is_client]
        return sorted(members, key=lambda node: (node not in holders, not self.is_near(node)))

    def waiting_for(self, member: Atom) -> AbstractContextManager[None]:
        """Within this block, a silent path shows in the member's record. Nobody then waits for it twice."""
        return self._membership.paths.waiting_for(member)

    async def find_member(self, name: Atom, replica: ReplicaDriver) -> Atom | None:
        """Return a member that has the map and answers. Its entries are merged by then."""
        for member in self.members(name):
            if await pull(self._membership, replica, member) not in ("failed", "absent"):
                return member
        return None

    # --- stopping -----------------------------------------------------------------------------------------------------

    async def hand_over(self, name: Name, replica: ReplicaDriver, *, is_volatile: bool) -> str | None:
        """Deliver the unconfirmed writes, and finish the copies that are under way. Return what has failed, or None."""
        may_know_more = replica.machine.may_know_more
        since = replica.begin_hand_over()
        failure = None
        if since is not None:
            failure = await self._deliver(name, replica, since, is_volatile)
        elif may_know_more:
            await self._pass_on(name, replica)
        silent = await replica.finish_copies(self.is_near)
        if silent is not None:
            return f"{silent} doesn't answer"
        return failure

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

    async def _deliver(self, name: Name, replica: ReplicaDriver, since: int, is_volatile: bool) -> str | None:
        """One holder is enough, because it passes the writes on. Without any, each neighbour may have the map."""
        is_new = not self.has_joined
        with suppress(TimeoutError, NotConnected):
            async with self._kernel.timeout(STOP_PATIENCE_S):
                await self._replication.filled(HOLDERS)
                while is_new and not self._overlay.linked:  # another newcomer may take the first neighbour away
                    await self._overlay.join_contacts(STOP_PATIENCE_S)
                    await self._replication.filled(HOLDERS)
                if is_new:
                    await self._await_leases(name)
        holders = self._receivers(name)
        neighbours = self._overlay.linked
        if is_new and not (holders or neighbours):
            return "it has not joined its cluster"
        may_have_arrived = False
        for peer in dict.fromkeys([*holders, *filter(self._holders.is_unknown, neighbours)]):
            is_hopeless = peer not in holders and not self.is_near(peer)
            if is_hopeless or not await replica.deliver(peer, since):
                continue
            if peer in self._holders.of(name):
                return None
            channel = self._kernel.channel(peer)
            may_have_arrived |= channel is not None and not channel.understands(Feature.HOLDERS)
        if may_have_arrived:
            return None
        if silent := [*self._holders.of(name), *self._holders.lost(name)]:
            return f"it can't reach {silent[0]}"
        if is_volatile and neighbours:
            return "no other node has it open"
        if is_volatile and self._kernel.is_client:  # A member that is alone may be all of its cluster.
            return "it is not in a cluster. Check its contact_nodes"
        return None
