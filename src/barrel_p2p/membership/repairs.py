"""Adds neighbours from the table of living nodes, when the overlay would repair itself too slowly.

Heartbeats travel through the overlay. HyParView replaces a failed neighbour from its small passive view, and the leases
of healthy nodes could end before it has found one.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.overlay.hyparview.links import CLIENT_LINKS
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.term.types import Atom


class OverlayRepairs:
    """Asks the overlay for links to chosen members.

    ``is_at_risk(node)`` tells whether half of the lease of a node has passed.
    """

    def __init__(
        self, overlay: Overlay, table: MembershipTable, is_at_risk: Callable[[Atom], bool], rng: Random
    ) -> None:
        self._overlay = overlay
        self._table = table
        self._is_at_risk = is_at_risk
        self._rng = rng

    def bypass(self, *, may_dial: bool) -> None:
        """Link to a member whose heartbeats are late. They may have come through a neighbour that is silent now.

        In a young cluster one node can be the only neighbour of all others. Its loss must not end their leases.
        A member with a full view drops a neighbour for this node, so heartbeats first get time to take a longer way.
        """
        if not self._overlay.has_room:
            return
        active = self._overlay.active
        others = [self._table[node] for node in self._table.python_members() if node not in active]
        late = [peer for peer in others if peer.is_responsive and self._is_at_risk(peer.name)]
        candidates = [peer for peer in late if peer.is_connected]
        if may_dial and not candidates:
            candidates = late
        if candidates:
            self._overlay.link(self._rng.choice(candidates).name)

    def attach_client(self) -> None:
        """Link a client without neighbours to any member that it knows. Its contacts may all have been replaced.

        While no member answers, the clients stay together. All choose the same few, so they form one overlay.
        """
        peers = [peer for peer in self._table if peer.is_alive and peer.is_responsive]
        members = [peer for peer in peers if peer.is_member]
        if members:
            python_members = [peer for peer in members if not peer.runs_erlang]
            self._overlay.link(self._rng.choice(python_members or members).name)
        else:
            for name in sorted(peer.name for peer in peers)[:CLIENT_LINKS]:
                self._overlay.link(name)
