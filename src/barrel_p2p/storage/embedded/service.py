"""The embedded store as a service of a node: its kinds, their messages, and what the node has heard of other kinds."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.errors import ConfigError
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.peer import OnLease
from barrel_p2p.membership.service import Membership
from barrel_p2p.metrics.instruments import DAMAGED_ROWS, LAGGING_REPLICAS, VOTERS
from barrel_p2p.storage.embedded import wire
from barrel_p2p.storage.embedded.bootstrap import Bootstrap, refused_nodes
from barrel_p2p.storage.embedded.driver import RosterDriver, file_name
from barrel_p2p.storage.embedded.kind import KindStore
from barrel_p2p.storage.embedded.known import KnownKinds
from barrel_p2p.storage.embedded.roster import events
from barrel_p2p.storage.embedded.roster.messages import Hello
from barrel_p2p.storage.embedded.schema import WITH_ROSTER
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.storage")


class EmbeddedStore(PeerListener, NodeService):
    """Keeps states on the disks of the hosts. Each kind that is opened has a ``Store`` of its own.

    Raises:
        ConfigError: A later release made its file.
    """

    def __init__(self, context: ServiceContext, membership: Membership, joining: JoiningService) -> None:
        self._context = context
        self._membership = membership
        self._joining = joining
        self.kinds: dict[str, KindStore] = {}
        self.known = KnownKinds(context)
        context.serve(wire.SERVICE, self._received)
        context.listen(self)
        membership.watch(OnLease(self._lease_changed))
        context.telemetry.observe(VOTERS, self._count_voters)
        context.telemetry.observe(LAGGING_REPLICAS, lambda: self._counts(lambda kind: kind.repair.count_lagging()))
        context.telemetry.observe(DAMAGED_ROWS, lambda: self._counts(lambda kind: len(kind.driver.file.damage.keys)))

    def open(
        self,
        kind: str,
        *,
        copies: int = 1,
        serves_alone: bool = False,
        describe: Callable[[bytes], str] = repr,
        changed: Callable[[], None] = lambda: None,
    ) -> KindStore:
        """Become a host of a kind. The caller tells the result who the other hosts are.

        Raises:
            ConfigError: A later release made the file of the kind.
        """
        driver = RosterDriver(
            self._context, self._membership.table, kind, copies=copies, serves_alone=serves_alone, describe=describe
        )
        driver.cluster_id = lambda: self._id_for_hellos(has_saved=driver.machine.record.has_saved)
        bootstrap = Bootstrap(driver, self.known, self._membership, self._joining)
        self.kinds[kind] = KindStore(driver, bootstrap, changed)
        return self.kinds[kind]

    def _id_for_hellos(self, *, has_saved: bool) -> str:
        """The id becomes final only after the first save. But news of that save must not travel without the id.

        A host with another id would take the save for one of its own cluster, and make its own id final too.
        """
        cluster = self.known.cluster
        return cluster.value if has_saved else cluster.final_value

    async def stop(self) -> None:
        self._context.serve(wire.SERVICE, None)
        for kind in self.kinds.values():
            await kind.close()
        await self.known.close()

    def _count_voters(self) -> Iterator[tuple[tuple[str, str], int]]:
        for name, kind in self.kinds.copy().items():
            roster = kind.machine.record.roster
            voters = () if roster is None else roster.present.members
            up = sum(map(kind.machine.peers.is_alive, voters))
            yield (name, "up"), up
            yield (name, "missing"), len(voters) - up

    def _counts(self, count: Callable[[KindStore], int]) -> list[tuple[tuple[str], int]]:
        return [((name,), count(kind)) for name, kind in self.kinds.copy().items()]

    # --- peers --------------------------------------------------------------------------------------------------------

    def _received(self, channel: Channel, term: Any) -> None:
        match term:
            case (str() as name, bytes() as data):
                try:
                    message = wire.decode(data)
                except msgspec.DecodeError as error:
                    log.warning("a malformed message of %s is ignored: %s", channel.name, error)
                    return
            case _:
                return
        if isinstance(message, Hello) and self.known.may_be_foreign(message.cluster):
            return  # Rosters meet only through hellos, and the registry may not have told of this host yet.
        kind = self.kinds.get(name)
        if isinstance(message, wire.Inquiry):
            if (known := self._answer(name)) is not None:
                self._context.send(channel.name, wire.SERVICE, (name, wire.encode(known)))
        elif kind is not None and isinstance(message, wire.Known):
            kind.bootstrap.answered(channel.name, message.hosts)
        elif kind is not None:
            kind.driver.heard(str(channel.name), channel.creation, message)

    def _answer(self, name: str) -> wire.Known | None:
        """What this node knows of the states of a kind. None: it can't tell yet."""
        kind = self.kinds.get(name)
        hosts = self.known.hosts(name)
        if hosts is None or (not hosts and refused_nodes(self._context)):
            return None
        if kind is not None:
            is_read = kind.machine.is_loaded or kind.driver.file.unavailable_reason is not None
            return wire.Known(hosts) if is_read else None
        try:  # The program may be about to register a kind whose file 0.1.0 has left.
            has_states = self._context.listing.is_earlier(file_name(name), WITH_ROSTER)
        except ConfigError:
            return None
        if has_states and not hosts:
            return wire.Known((str(self._context.name),))
        return wire.Known(hosts)

    def _lease_changed(self, change: NodeAlive | NodeDead) -> None:
        for kind in self.kinds.values():
            if kind.machine.peers.is_connected(change.node):
                kind.driver.tell(events.Suspected(str(change.node)))

    def peer_up(self, channel: Channel) -> None:
        for kind in self.kinds.values():
            if kind.machine.peers.knows(channel.name):
                kind.driver.tell(events.ConnectionChanged(str(channel.name)))

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        self.peer_up(channel)

    def peer_unreachable(self, peer: Atom) -> None:
        for kind in self.kinds.values():
            kind.bootstrap.unreachable(peer)
