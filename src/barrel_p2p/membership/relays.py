"""Chooses the neighbour that passes messages on to a node whose path is silent."""

from __future__ import annotations

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.peer import PeerChanged
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.term.types import Atom


class Relays:
    def __init__(self, context: ServiceContext, overlay: Overlay, table: MembershipTable) -> None:
        self._context = context
        self._overlay = overlay
        self._table = table
        # An entry stays until the node is responsive again, or dead.
        self._failed: dict[Atom, list[Atom]] = {}  # by the node behind them, the latest failure last

    def choose(self, node: Atom) -> Atom | None:
        """Return a relay for a node, if there is one. Each call may choose another."""
        channels = [self._context.channel(peer) for peer in self._overlay.active if peer != node]
        able = [channel.name for channel in channels if channel is not None and channel.is_python]
        if not able:
            return None
        failed = self._failed.get(node, [])
        untried = [relay for relay in able if relay not in failed]
        if untried:
            return self._context.rng.choice(untried)
        return min(able, key=failed.index)

    def failed(self, node: Atom, relay: Atom) -> None:
        """Make a relay the last choice for a node. Its own path to that node may be broken too."""
        if self._table[node].is_alive:
            earlier = self._failed.get(node, [])
            others = [other for other in earlier if other != relay and other in self._overlay.active]
            self._failed[node] = [*others, relay]

    def peer_changed(self, change: PeerChanged) -> None:
        if change.after.is_responsive or not change.after.is_alive:
            self._failed.pop(change.node, None)
