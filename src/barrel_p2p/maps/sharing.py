"""Links a replica that only some nodes have with its other copies. Maps and the program's own CRDTs are such."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.maps.flushing import Flushing
from barrel_p2p.maps.holders import Holders, Name, partners
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.owned_map import EntryChanged
from barrel_p2p.membership.peer import OnLease
from barrel_p2p.membership.service import Membership
from barrel_p2p.replication.driver import ReplicaDriver
from barrel_p2p.replication.replica_events import HolderChanged, PartnersChanged
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.types import Atom

SETTLE_S: Final = 1.0  # before partners are chosen. Nodes that open a map together have heard of each other by then.


class Shared(Struct, frozen=True):
    """A replica of this node.

    Attributes:
        label: What the log calls it, such as "map prices".
        is_volatile: Its state is known to end with its last copy.
        flushing: Only a map has it.
    """

    replica: ReplicaDriver
    label: str
    is_volatile: bool
    flushing: Flushing | None = None


class Sharing:
    """Lists the replicas of this node in ``holders``, and gives each its partners."""

    def __init__(self, context: ServiceContext, membership: Membership) -> None:
        self._node = context.name
        self._table = membership.table
        self._timers = Timers(context)  # by name
        self.shared: dict[Name, Shared] = {}
        self.holders = Holders(context, membership, self._holders_changed)
        membership.watch(OnLease(self._lease_changed))

    def add(self, name: Name, shared: Shared) -> None:
        self.shared[name] = shared
        self.holders.add(name)

    def remove(self, name: Name) -> None:
        if self.shared.pop(name, None) is not None:
            self._timers.cancel(name)
            self.holders.remove(name)

    def stop(self) -> None:
        for name in list(self.shared):
            self.remove(name)

    def _lease_changed(self, what: NodeAlive | NodeDead) -> None:
        for name in list(self.shared):
            self._holder_changed(name, what.node)

    def _holders_changed(self, changes: Sequence[EntryChanged]) -> None:
        for change in changes:
            if change.name in self.shared:
                self._holder_changed(change.name, change.node)

    def _holder_changed(self, name: Name, node: Atom) -> None:
        self.shared[name].replica.tell(HolderChanged(node))
        self._timers.ensure(name, SETTLE_S, self._choose_partners, name)

    def _choose_partners(self, name: Name) -> None:
        """If all members have the replica, the overlay links the copies."""
        holders = self.holders.of(name)
        is_everywhere = {self._node, *holders}.issuperset(self._table.members())
        self.shared[name].replica.tell(PartnersChanged([] if is_everywhere else partners(self._node, holders)))
