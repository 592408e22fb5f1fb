"""Tells when other members may have counted this node as dead.

They do that a lease after its last heartbeat has arrived. A node can't see its heartbeats arrive. It presumes that they
did whenever it hears a member, so a path that fails in only one direction goes unnoticed here. Its lease ends if it has
sent no heartbeat for that long, because it was *paused*, or has heard no member, because it was *isolated*.

A *rival* is a member that may have gone on meanwhile, and taken over this node's partitions. The node *rejoins* when it
is back among rivals, and its services then drop what may be stale. Each event first checks whether the lease has ended.
So it may take two rows of this table, as the first tick after a long pause does::

    state      event                                           next state  rejoins
    HELD       the lease has ended, and no rival is known      ALONE       no
    HELD       the lease has ended, and a rival is known       CONTESTED   no
    ALONE      a member is heard                               HELD        if it knew that member before
    CONTESTED  a member is heard                               HELD        yes
    CONTESTED  a tick after a pause of a lease                 WOKEN       yes
    CONTESTED  such a tick, but it was isolated before         CONTESTED   no
    WOKEN      a member is heard                               HELD        no
    WOKEN      a tick                                          CONTESTED   no, unless it follows another pause

Erlang nodes count this node as dead after a time of their own, ``TTL_MS``, which is shorter by default. If this node
misses that time, and no other Python member sends heartbeats on its behalf, it rejoins even in the state HELD.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto

from barrel_p2p.membership.erlang.leases import TTL_MS
from barrel_p2p.membership.peer import Peer
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.term.types import Atom


class LeaseState(Enum):
    HELD = auto()
    """Less than a lease ago this node sent a heartbeat, and it has heard a member since."""
    ALONE = auto()
    """The lease has ended, and no rival was known then."""
    CONTESTED = auto()
    """The lease has ended, and a rival was known then."""
    WOKEN = auto()
    """The last tick has rejoined, so the first member that is heard must not cause that again. If none is heard
    before the next tick, the silence counts as an isolation."""


class OwnLease:
    """This node's estimate of its own lease at the other members.

    The times are monotonic seconds.

    Invariant: ``_confirmed_at <= _beat_at``.

    Attributes:
        heard_at: When a member last gave a sign of life.
        on_rejoin: Functions to call when this node rejoins.
    """

    def __init__(self, table: MembershipTable, lease_s: float, now: float) -> None:
        self._table = table
        self._lease_s = lease_s
        self.state = LeaseState.HELD
        self.heard_at = now
        self._beat_at = now  # The latest heartbeat of this node, or its latest rejoin.
        self._confirmed_at = now  # ``_beat_at`` when a member was last heard. Later heartbeats may be lost.
        self._erlang_beat_at: float | None = None  # The latest heartbeat for Erlang nodes, while one is a neighbour.
        self.on_rejoin: list[Callable[[], None]] = []

    def ticked(self, now: float, *, beat: bool) -> None:
        """Check the lease. ``beat`` says whether this tick sends a heartbeat.

        Requests of other nodes may have queued up during a pause, and must not be served from stale state. So the node
        rejoins at once. One that had lost all members before has no such requests, and waits until it hears one.
        """
        # Both describe the time before this tick, which the steps below overwrite.
        was_isolated = self.state is not LeaseState.HELD and not self._table.has_other_members
        was_paused = now - self._beat_at >= self._lease_s
        if self.state is LeaseState.WOKEN:
            self.state = LeaseState.CONTESTED
        self._expire(now)
        if beat:
            self._beat_at = now
        if self.state is LeaseState.CONTESTED and was_paused and not was_isolated:
            self.state = LeaseState.WOKEN
            self._rejoin(now)

    def heard(self, node: Atom, now: float) -> None:
        """A neighbour has given a sign of life. It counts as a member unless it is a client."""
        peer = self._table[node]
        if peer.is_client:
            return
        self._expire(now)
        # A firewall can make a living node look killed, so that it didn't count as a rival.
        is_hidden_rival = self.state is LeaseState.ALONE and self._was_known_before_silence(peer)
        must_rejoin = self.state is LeaseState.CONTESTED or is_hidden_rival
        self.state = LeaseState.HELD
        self.heard_at = now
        if must_rejoin:
            self._rejoin(now)
        self._confirmed_at = self._beat_at

    def beat_for_erlang(self, now: float) -> None:
        """This node renews its lease at its Erlang neighbours."""
        has_lapsed = self._erlang_beat_at is not None and now - self._erlang_beat_at >= TTL_MS / 1000
        self._erlang_beat_at = now
        if has_lapsed and not self._has_python_peer():
            self._expire(now)
            if self.state is LeaseState.HELD:  # Otherwise ``ticked`` or ``heard`` decides whether to rejoin.
                self._rejoin(now)

    def lost_erlang_neighbours(self) -> None:
        """Other Python nodes renew the lease at the Erlang nodes from now on, if there are any."""
        self._erlang_beat_at = None

    def _expire(self, now: float) -> None:
        """Look for rivals as soon as the lease ends, because their records are forgotten during a long isolation."""
        if self.state is LeaseState.HELD and now - self._confirmed_at >= self._lease_s:
            has_rival = any(self._is_rival(peer) for peer in self._table)
            self.state = LeaseState.CONTESTED if has_rival else LeaseState.ALONE

    def _has_python_peer(self) -> bool:
        return any(peer.is_member and not peer.runs_erlang for peer in self._table)

    def _is_rival(self, peer: Peer) -> bool:
        has_ended = peer.has_exited or peer.was_killed
        return self._was_known_before_silence(peer) and not peer.is_client and not has_ended

    def _was_known_before_silence(self, peer: Peer) -> bool:
        """Whether a node was running when a member was last heard. One that started later has taken over nothing."""
        has_had_lease = peer.library is not None  # A peer's first heartbeat sets that field.
        return has_had_lease and peer.known_since <= self.heard_at

    def _rejoin(self, now: float) -> None:
        self._beat_at = now  # The next tick must not report the same pause.
        if self._erlang_beat_at is not None:
            self._erlang_beat_at = now
        for callback in self.on_rejoin:
            callback()
