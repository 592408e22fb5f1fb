"""Links a replica that only some nodes have with its other copies. Maps and the program's own CRDTs are such."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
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
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.maps")

SETTLE_S: Final = 1.0  # before partners are chosen. Nodes that open a map together have heard of each other by then.


class Shared(Struct, frozen=True):
    """A replica of this node.

    Attributes:
        label: What the log calls it, such as "map prices".
        is_volatile: Its state is known to end with its last copy.
        flushing: Only a map has it.
        ttl_ms: The option of a map.
    """

    replica: ReplicaDriver
    label: str
    is_volatile: bool
    flushing: Flushing | None = None
    ttl_ms: int | None = None


class Sharing:
    """Lists the replicas of this node in ``holders``, and gives each its partners.

    ``notify`` gets the name of such a replica and a node, when that node may have opened or closed it.
    """

    def __init__(self, context: ServiceContext, membership: Membership, notify: Callable[[Name, Atom], None]) -> None:
        self._notify = notify
        self._is_client = context.is_client
        self._once = OnceLog(log)
        self._node = context.name
        self._table = membership.table
        self._timers = Timers(context)  # by name
        self.shared: dict[Name, Shared] = {}
        self.holders = Holders(context, membership, self._holders_changed)
        membership.watch(OnLease(self._lease_changed))

    def add(self, name: Name, shared: Shared) -> None:
        self.shared[name] = shared
        self.holders.add(name, shared.ttl_ms)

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
        self._timers.ensure(name, SETTLE_S, self._settle, name)
        self._notify(name, node)

    def _settle(self, name: Name) -> None:
        self._choose_partners(name)
        if not self._is_client:
            self._warn_of_other_ttls(name)

    def _warn_of_other_ttls(self, name: Name) -> None:
        ours = self.shared[name].ttl_ms
        for node, theirs in self.holders.ttls(name).items():
            if theirs != ours:
                text = (
                    "the map %s has ttl_ms=%s here, but ttl_ms=%s on %s, so its keys expire at different times. "
                    "Unless a deploy is changing it, give all members the same value"
                )
                self._once.warning(text, name, ours, theirs, node, cause=(name, ours, theirs))

    def _choose_partners(self, name: Name) -> None:
        """If all members have the replica, the overlay links the copies."""
        holders = self.holders.of(name)
        is_everywhere = {self._node, *holders}.issuperset(self._table.members())
        self.shared[name].replica.tell(PartnersChanged([] if is_everywhere else partners(self._node, holders)))
