"""Keeps the owners of partitions up to date with the living nodes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from barrel_p2p.cluster.placement import rendezvous
from barrel_p2p.cluster.placement.api import Placement
from barrel_p2p.distribution.context import NodeService
from barrel_p2p.membership.peer import PeerChanged
from barrel_p2p.membership.service import Membership
from barrel_p2p.process.reasons import is_signal
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.subscribers import Subscribers
from barrel_p2p.term.types import Atom

EVENT: Final = Atom("barrel_p2p_shard")  # as in the Erlang library
ACQUIRED: Final = Atom("acquired")
RELEASED: Final = Atom("released")


class PlacementService(NodeService):
    def __init__(self, runtime: Runtime, membership: Membership) -> None:
        name = self._name = runtime.name
        # A client owns keys only as long as it knows no member.
        self._ring = rendezvous.Ring(name, lambda: membership.table.members() or [name])
        self._table = membership.table
        self._subscribers = Subscribers()
        self.api = Placement(runtime, self._ring, self._subscribers)
        self._watchers: list[Callable[[], None]] = []
        membership.watch(self._peer_changed)
        membership.own_lease.on_rejoin.append(self._rejoined)

    def watch(self, watcher: Callable[[], None]) -> None:
        """Call ``watcher`` whenever partitions may have new owners."""
        self._watchers.append(watcher)

    def _rejoined(self) -> None:
        """Other nodes may have owned our partitions meanwhile. Queued calls must not find what was kept for them."""
        own = [part for part, owner in enumerate(self._ring.owners) if owner == self._name]
        events = [(EVENT, (kind, part)) for kind in (RELEASED, ACQUIRED) for part in own]
        self._subscribers.tell_first(events, lambda message: is_signal(message, EVENT, 2))

    def _peer_changed(self, what: PeerChanged) -> None:
        if what.before.is_member == what.after.is_member:
            return
        ring = self._ring
        before = ring.owners.copy()
        if what.before.is_member:
            ring.remove(what.node)
        else:
            ring.add(what.node)
            if self._table[self._name].is_client:
                ring.remove(self._name)
        moved = [part for part in range(rendezvous.RING_SIZE) if ring.owners[part] != before[part]]
        for kind, owners in ((ACQUIRED, ring.owners), (RELEASED, before)):
            for part in moved:
                if owners[part] == self._name:
                    self._subscribers.tell((EVENT, (kind, part)))
        for watcher in self._watchers:
            watcher()
