"""How a copy catches up with the cluster. A program's own CRDT counts as a map here.

Each node that has a map open, a *holder*, has a copy. No copy is the master, so a new copy has *caught up* only when it
has merged each of the others. ``sources.py`` names the nodes that it must merge, its *sources*. A node that has stopped
or failed is *gone*, and is no source.

Asking each source would connect all holders with each other. So the answer to a pull also names the copies that its
sender has merged, and those count as merged too. A node first asks the peers that are *near*: connected, and not
silent. It dials a source only if they don't cover it. Usually the first answer covers all.

A large copy arrives in parts. If it breaks off, the entries so far stay, but its sender doesn't count as merged. A node
that is cut off takes all others for gone, and would then finish with half a copy. So after such a *broken copy*, a node
that hears nobody goes on waiting for the sender, unless it knows that the sender has exited.

``catch_up`` is a loop. Sources come and go meanwhile, so each turn derives its step anew::

    JOIN          The node isn't in its cluster, and so doesn't know its sources. It waits.
    PULL          A source is missing, and hasn't failed in this round. The node pulls.
    PAUSE         All missing sources have failed. The node waits, and begins a new round.
    AWAIT_LEASES  No source is missing. But a holder may only seem gone, because its lease is still under way.
    DONE          No source is missing, and the leases are known.

Invariant: a source is missing until it is merged or gone. Only a pull that succeeds makes nodes count as merged.
Invariant: the merged nodes only grow, and only the failed ones are forgotten between rounds.
Invariant: a copy that is ``DONE`` warns if it knows of entries that have gone with their holders.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import AbstractContextManager, suppress
from enum import Enum, auto
from typing import Final
from weakref import WeakSet

from msgspec import Struct, field

from barrel_p2p.copies.holders import HOLDERS, Holders, Name
from barrel_p2p.copies.sources import Sources
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import NotConnected
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.owned_map import OwnedMap
from barrel_p2p.membership.pulling import pull
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.replication.driver import STOP_PEER_TIMEOUT_S, ReplicaDriver
from barrel_p2p.replication.replica_events import CaughtUp, CopiesMerged, MapPulled, Outcome
from barrel_p2p.replication.service import Replication
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.futures import set_result
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.maps")

RETRY: Final = Backoff(0.25, 4.0)  # after all remaining holders have failed
CATCH_UP_S: Final = 60.0  # A copy keeps a node that has joined from being ready for at most this time.
REFUSED_RETRY_S: Final = 4.0  # Only an operator can end a refusal, so there is no hurry.


class _Step(Enum):
    JOIN = auto()
    PULL = auto()
    PAUSE = auto()
    AWAIT_LEASES = auto()
    DONE = auto()


class _Progress(Struct):
    """What one ``catch_up`` has achieved."""

    name: Atom
    replica: ReplicaDriver
    merged: set[Atom] = field(default_factory=set)
    failed: list[Atom] = field(default_factory=list)  # in this round
    pause_s: float = 0.0  # before this round
    knows_leases: bool = False


class Syncing:
    """Lets the copies of one node catch up with their sources.

    Attributes:
        news: Wakes the waits. It is set when the join, the records of peers, the neighbours or the copies change.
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
        self.joining: Final = joining
        self.status: Final = joining.status
        self.holders: Final = holders
        self.sources: Final = Sources(kernel.name, overlay, membership.table, holders)
        self.news = asyncio.Event()
        self.caught_up_with_peers: WeakSet[ReplicaDriver] = WeakSet()
        membership.watch(lambda _: self.news.set())
        overlay.listen(lambda _: self.news.set())
        self.status.watch(self.news.set)

    # --- catching up --------------------------------------------------------------------------------------------------

    async def catch_up(self, name: Atom, replica: ReplicaDriver) -> None:
        """Return when the copy has caught up, or is closed. Raises NotConnected if a source refuses this node."""
        progress = _Progress(name, replica)
        while not replica.is_closed:
            await self._replication.filled(HOLDERS)
            step, nodes = self._next_step(progress)
            match step:
                case _Step.JOIN:
                    await self._wait_for_cluster()
                case _Step.PULL:
                    await self._pull_some(progress, nodes)
                case _Step.PAUSE:
                    await self._pause(progress, nodes)
                case _Step.AWAIT_LEASES:
                    await self._await_leases(name)
                    progress.knows_leases = True
                case _Step.DONE:
                    self._finish(progress)
                    return

    async def catch_up_with_retries(self, name: Atom, replica: ReplicaDriver) -> None:
        """Catch up, and outlast a refusal of this node, which the log reports."""
        while True:
            with suppress(NotConnected):
                return await self.catch_up(name, replica)
            await self._kernel.sleep(REFUSED_RETRY_S)

    def _next_step(self, progress: _Progress) -> tuple[_Step, list[Atom]]:
        """The step, and the missing sources that it is about."""
        missing = [node for node in self.sources.of(progress.name) if node not in progress.merged]
        half_copied = progress.replica.machine.incomplete_from
        if half_copied is not None and not missing:
            return self._step_after_broken_copy(progress, half_copied)
        if self.status.awaits_cluster:
            return _Step.JOIN, []
        return self._step_towards(progress, missing)

    def _step_after_broken_copy(self, progress: _Progress, source: Atom) -> tuple[_Step, list[Atom]]:
        """The last source counts as gone, and has sent only a part of its copy.

        The step is never ``JOIN``: that source may have been all of the cluster, and then no join would come.
        """
        hears_nobody = not self._overlay.responsive  # So the fault may be this node's.
        may_be_cut_off = hears_nobody and not self._table[source].has_exited
        if may_be_cut_off and source not in progress.merged:  # It only seems gone, so the rest is still due.
            return self._step_towards(progress, missing=[source])
        return self._step_towards(progress, missing=[])  # The rest has gone with it, and ``_finish`` warns.

    def _step_towards(self, progress: _Progress, missing: list[Atom]) -> tuple[_Step, list[Atom]]:
        untried = [node for node in missing if node not in progress.failed]
        if untried:
            return _Step.PULL, untried
        if missing:
            return _Step.PAUSE, missing
        return (_Step.DONE if progress.knows_leases else _Step.AWAIT_LEASES), []

    async def _wait_for_cluster(self) -> None:
        if refusal := self._overlay.refusal():
            raise NotConnected(refusal)
        self.news.clear()
        await self.news.wait()

    async def _pull_some(self, progress: _Progress, untried: list[Atom]) -> None:
        """Pull from the near nodes and then from one that may need a dial, until one fails or a source is merged.

        Near holders that are merged already are asked again. They may have caught up since, and then cover more.
        """
        holders = self.holders.of(progress.name)
        candidates = dict.fromkeys([*untried, *holders])
        near = [node for node in candidates if self.sources.is_near(node) and node not in progress.failed]
        # A random choice spreads the work of many new copies. A known holder is the likeliest to cover the others.
        last_resort = self._kernel.rng.choice([node for node in untried if node in holders] or untried)
        for peer in dict.fromkeys([*near, last_resort]):
            outcome = await self._copy_from(progress.replica, peer)
            if outcome == "failed":
                progress.failed.append(peer)
                return
            covered = [peer, *self._also_covered(outcome, untried)]
            progress.merged.update(covered)
            progress.replica.tell(CopiesMerged(covered))
            has_advanced = not progress.merged.isdisjoint(untried)
            is_plan_outdated = last_resort not in self.sources.of(progress.name)  # It has gone meanwhile.
            if has_advanced or is_plan_outdated:
                return

    def _also_covered(self, outcome: Outcome, untried: list[Atom]) -> list[Atom]:
        """The further sources that count as merged after a successful pull."""
        match outcome:
            case MapPulled():  # The answer names the copies that its sender has merged.
                return [node for node in outcome.covered if self._table.alive(node)]
            case "complete":  # The peer names no copies, but says that it lacks nothing.
                return untried
        return []

    async def _copy_from(self, replica: ReplicaDriver, peer: Atom) -> Outcome:
        """Pull, and let a connection close again that only this pull has needed."""
        was_near = self.sources.is_near(peer)
        outcome = await pull(self._membership, replica, peer)
        if not was_near and peer not in replica.machine.partners:
            self._overlay.idle.release(peer)
        return outcome

    async def _pause(self, progress: _Progress, failed: list[Atom]) -> None:
        connections = self._kernel.connections
        if refusing := next(filter(connections.refused_by, failed), None):  # No retry would help.
            raise NotConnected(f"the map {progress.name} can't catch up: {connections.away(refusing)}")
        progress.pause_s = RETRY.after(progress.pause_s)
        await self.wait_for_change(progress.name, progress.replica, progress.pause_s)
        progress.failed.clear()

    async def wait_for_change(self, name: Atom, replica: ReplicaDriver, timeout: float) -> None:
        """Wait until a source comes or goes, or becomes near or far."""

        def ways() -> list[tuple[Atom, bool]]:
            return [(node, self.sources.is_near(node)) for node in self.sources.of(name)]

        before = ways()
        await wait_until(lambda: replica.is_closed or ways() != before, self.news, timeout)

    async def _await_leases(self, name: Name) -> None:
        """A newcomer may get the holders of a map before their leases, and must not take them for dead."""
        if self.holders.lost(name):  # Some listed holders have no lease here.
            await self._replication.compared(STOP_PEER_TIMEOUT_S)

    def _finish(self, progress: _Progress) -> None:
        name, replica = progress.name, progress.replica
        half_copied = replica.machine.incomplete_from
        lost = [] if half_copied is None else [half_copied]
        if not self.sources.remaining_holders(name):
            lost += self.holders.of(name) + self.holders.lost(name)
        if lost:
            log.warning("the map %s may lack entries, because the copy on %s is out of reach", name, lost[0])
        replica.tell(CaughtUp())
        if progress.merged:
            self.caught_up_with_peers.add(replica)

    # --- this node ----------------------------------------------------------------------------------------------------

    def is_alone(self, name: Name) -> bool:
        """Whether this node looks for nobody, is connected with nobody, and knows no other copy of a map."""
        knows_copies = self.sources.of(name) or self.holders.of(name) or self.holders.lost(name)
        return not self.status.awaits_cluster and not self._kernel.channels and not knows_copies

    # --- one member, for a flush, a command or an end -----------------------------------------------------------------

    async def learn_holders(self, name: Atom, replica: ReplicaDriver) -> None:
        """Wait until ``sources.members`` can be trusted, or the replica is closed."""
        await wait_until(lambda: not self.status.awaits_cluster or replica.is_closed, self.news)
        await self._replication.filled(HOLDERS)
        if not self.holders.of(name):
            await self._await_leases(name)

    async def read_holders(self, name: Name, *, is_newcomer: bool) -> None:
        """For a copy that ends. Only a newcomer waits for leases, because that takes an answer of each neighbour."""
        await self._replication.filled(HOLDERS)
        if is_newcomer:
            await self._await_leases(name)
        await await_shown(self._kernel, self._membership, [self.holders.entries])

    def ttl_on(self, member: Atom, name: Atom) -> int | None:
        return self.holders.ttls(name).get(member)

    def longest_ttl(self, name: Atom) -> int | None:
        return self.holders.longest_ttl(name)

    async def pull_from_longer_lived(self, name: Atom, replica: ReplicaDriver, ttl_ms: int) -> None:
        """Merge the copy of each member whose keys last longer than ``ttl_ms``."""
        for member, theirs in self.holders.ttls(name).items():
            if theirs is None or theirs > ttl_ms:
                await pull(self._membership, replica, member)

    def waiting_for(self, member: Atom) -> AbstractContextManager[None]:
        """Within this block, a silent path shows in the member's record. Nobody then waits for it twice."""
        return self._membership.paths.waiting_for(member)

    async def find_member(self, name: Atom, replica: ReplicaDriver) -> Atom | None:
        """Return a member that has the map and answers. Its entries are merged by then."""
        for member in self.sources.members(name):
            if await pull(self._membership, replica, member) not in ("failed", "absent"):
                return member
        return None


async def await_shown(context: ServiceContext, membership: Membership, tables: Sequence[OwnedMap]) -> None:
    """Leases that have arrived, and the entries of their nodes, show only after deferred work. Queue behind it."""
    done: asyncio.Future[None] = context.runtime.loop.create_future()

    def has_more() -> bool:
        if not (membership.is_reporting or any(entries.is_reviewing for entries in tables)):
            set_result(done, None)
        return not done.done()

    if has_more():
        context.defer(has_more)
        await done
