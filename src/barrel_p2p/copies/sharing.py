"""Connects the copies of a replicated state that only some nodes have open, such as a map or a program's own CRDT.

A node with a copy is a *holder*. If all members are holders, the neighbours in the overlay compare their copies.
Otherwise a holder's neighbours may have no copy, so it is given some other holders as its *partners*.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from typing import Any, Final, Protocol

from msgspec import Struct

from barrel_p2p.copies.holders import Holders, Name, partners
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.owned_map import EntryChanged
from barrel_p2p.membership.peer import OnLease
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.replication.driver import ReplicaDriver
from barrel_p2p.replication.replica_events import HolderChanged, PartnersChanged
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.maps")

SETTLE_S: Final = 1.0  # before partners are chosen. Nodes that open a map together have heard of each other by then.


class Storage(Enum):
    """What becomes of a copy's entries when it ends."""

    MEMORY = auto()  # They end with it.
    FILE = auto()  # They return with the node's next start.
    UNKNOWN = auto()  # The program may save them itself, or means them to end.


class Receipts(Protocol):
    """The confirmations that members have given for the writes of a client."""

    @property
    def are_missing(self) -> bool: ...

    async def await_last(self, timeout: float) -> None:
        """Raises FlushError unless a member confirms the writes in time. The next call doesn't repeat that."""


class Copy(Struct, frozen=True):
    """A replica of this node, with what its end needs.

    Attributes:
        kind: What the log calls it, such as "map".
        end: Closes the replica.
        writes_since: Returns the program's writes from a stamp on, for a copy that is opened again.
        ttl_ms: The option of a map.
    """

    replica: ReplicaDriver
    kind: str
    name: str
    storage: Storage
    end: Callable[[], None] = lambda: None
    writes_since: Callable[[int], Iterable[Any]] = lambda stamp: ()
    receipts: Receipts | None = None
    ttl_ms: int | None = None

    def __str__(self) -> str:
        return f"{self.kind} {self.name}".strip()

    @property
    def owes_writes(self) -> bool:
        return self.replica.machine.unconfirmed is not None or (self.receipts is not None and self.receipts.are_missing)


class Sharing:
    """Lists the replicas of this node in ``holders``, and gives each its partners.

    Attributes:
        watchers: Each gets the name of such a replica and a node, when that node may have opened or closed it.
    """

    def __init__(self, context: ServiceContext, overlay: Overlay, membership: Membership) -> None:
        self.watchers: list[Callable[[Name, Atom], None]] = []
        self._is_client = context.is_client
        self._once = OnceLog(log)
        self._node = context.name
        self._table = membership.table
        self._timers = Timers(context)  # by name
        self._copies: dict[Name, Copy] = {}
        self.holders = Holders(context, overlay, membership, self._holders_changed)
        membership.watch(OnLease(self._lease_changed))

    def add(self, name: Name, copy: Copy) -> None:
        self._copies[name] = copy
        self.holders.add(name, copy.ttl_ms)

    def remove(self, name: Name) -> None:
        if self._copies.pop(name, None) is not None:
            self._timers.cancel(name)
            self.holders.remove(name)

    def _lease_changed(self, what: NodeAlive | NodeDead) -> None:
        for name in list(self._copies):
            self._holder_changed(name, what.node)

    def _holders_changed(self, changes: Sequence[EntryChanged]) -> None:
        for change in changes:
            if change.name in self._copies:
                self._holder_changed(change.name, change.node)
                if change.node != self._node:
                    self._record_last_holder(change.name)

    def _record_last_holder(self, name: Name) -> None:
        """If all other holders have closed their copies in order, the writes so far no longer count as unshared."""
        if not (self.holders.of(name) or self.holders.lost(name)):
            self._copies[name].replica.machine.has_unshared_writes = False

    def _holder_changed(self, name: Name, node: Atom) -> None:
        self._copies[name].replica.tell(HolderChanged(node))
        self._timers.ensure(name, SETTLE_S, self._settle, name)
        for watcher in self.watchers:
            watcher(name, node)

    def _settle(self, name: Name) -> None:
        self._choose_partners(name)
        if not self._is_client:
            self._warn_of_other_ttls(name)

    def _warn_of_other_ttls(self, name: Name) -> None:
        ours = self._copies[name].ttl_ms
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
        self._copies[name].replica.tell(PartnersChanged([] if is_everywhere else partners(self._node, holders)))
