"""Tells when other members may have counted this node as dead.

They do that a lease after its last heartbeat has arrived. A node can't see its heartbeats arrive. It knows that they
didn't if it has sent none for a lease, because it was paused, or if it has heard no member for a lease.
"""

from __future__ import annotations

from collections.abc import Callable

from barrel_p2p.membership.peer import Peer
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.term.types import Atom


class OwnLease:
    """The times are monotonic seconds.

    Attributes:
        on_rejoin: Functions to call when this node is back after the end of its lease. A node that was alone, or
            that knows all other members to have exited, has missed nothing.
    """

    def __init__(self, table: MembershipTable, lease_s: float, now: float) -> None:
        self._table = table
        self._lease_s = lease_s
        self._beat_at = now
        self._heard_at = now
        self._delivered_at = now  # The last heartbeat before a member was heard. Later ones may be lost.
        self._has_ended = False  # and no member was heard since
        self._may_have_rivals = False  # when it ended
        self._has_just_woken = False  # The last tick has reported a pause.
        self.on_rejoin: list[Callable[[], None]] = []

    def ticked(self, now: float, *, beat: bool) -> None:
        """Calls may be queued after a pause. So the node rejoins at once, and not when it hears a member."""
        # A node that is alone has no queued calls of members, so it can wait until it hears one.
        was_alone = self._has_ended and not self._table.has_other_members
        self._check(now)
        was_paused = now - self._beat_at >= self._lease_s
        self._has_just_woken = self._may_have_rivals and was_paused and not was_alone
        if beat:
            self._beat_at = now
        if self._has_just_woken:
            self._rejoin(now)

    def heard(self, node: Atom, now: float) -> None:
        """A neighbour has given a sign of life."""
        peer = self._table[node]
        if peer.is_client:
            return
        self._check(now)
        # A firewall can make a living node look killed.
        has_rivals = self._may_have_rivals or self._was_known(peer)
        must_rejoin = self._has_ended and has_rivals and not self._has_just_woken
        self._heard_at = now
        self._has_ended = self._may_have_rivals = False
        if must_rejoin:
            self._rejoin(now)
        self._delivered_at = self._beat_at

    def _check(self, now: float) -> None:
        """Judge the other members now, because their records are forgotten during a long isolation."""
        if not self._has_ended and now - self._delivered_at >= self._lease_s:
            self._has_ended = True
            self._may_have_rivals = any(self._may_have_gone_on(peer) for peer in self._table)

    def _may_have_gone_on(self, peer: Peer) -> bool:
        is_member = peer.library is not None and not peer.is_client
        return is_member and self._was_known(peer) and not (peer.has_exited or peer.was_killed)

    def _was_known(self, peer: Peer) -> bool:
        """Whether this run of a node is older than the silence."""
        return peer.library is not None and peer.known_since <= self._heard_at

    def _rejoin(self, now: float) -> None:
        self._beat_at = now
        for callback in self.on_rejoin:
            callback()
