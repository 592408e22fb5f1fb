"""Members and clients dial a lost contact every second or two, because it may return with an empty disk.

Such a contact knows nobody, so it can't look for its cluster. New nodes that join through it would begin another one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.membership.joining.machine import LINK_PAUSE, MAX_DIALS
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.peer import OnLease, PeerChanged
from barrel_p2p.membership.service import Membership
from barrel_p2p.net.discovery.contacts import can_change
from barrel_p2p.overlay.hyparview.events import Left, Notification, PeerUp
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.types import Atom

PAUSE: Final = 0.25  # The interval between dials, as a fraction of ``contact_retry_ms``: 1.25 s by default.
#: More members than this lengthen their pauses, so a contact gets about six dials a second from a cluster of any size.
MAX_DIALLERS: Final = 8
#: Seconds in which members find a contact that has returned: the longest pause, a handshake and a link. Hosts of
#: entities wait for this time, so it must stay well below the default timeout of a call.
FIND_S: Final = 2.5


class Redials(PeerListener):
    """Dials each lost contact until it answers, and links it unless another member has done so.

    Attributes:
        find_s: ``FIND_S``, or less if ``contact_retry_ms`` is below its default.
    """

    def __init__(self, kernel: Kernel, overlay: Overlay, membership: Membership) -> None:
        self._kernel = kernel
        self._overlay = overlay
        self._membership = membership
        self._table = membership.table
        self._timers = Timers(kernel)
        named = kernel.options.contact_nodes
        self._from_dns = can_change(named)
        self._contacts = {Atom(contact): None for contact in named if contact != kernel.name}
        # An entry stays until the peer is back, or is given up.
        self._lost: dict[Atom, int | None] = {}  # with the creation that was lost
        self._is_running = False
        self._pause = PAUSE * kernel.options.contact_retry_ms / 1000
        self._met_at = kernel.now()
        self.find_s = min(FIND_S, 2 * self._pause)
        if kernel.is_client:  # its ``contact_retry_ms`` is a second by default
            self._pause /= PAUSE

    def start(self) -> None:
        self._is_running = True
        self._kernel.listen(self)
        self._overlay.listen(self._view_changed)
        self._overlay.watch_contacts(self._contacts_found)
        self._membership.watch(OnLease(self._lease_changed))
        self._membership.watch(self._creation_changed)

    def stop(self) -> None:
        self._is_running = False
        self._lost.clear()
        self._timers.close()

    @property
    def may_be_found(self) -> bool:
        """Whether this node or one of its contacts is so new that members may still be about to find it."""
        return bool(self._kernel.options.contact_nodes) and self._kernel.now() - self._met_at < self.find_s

    # --- events -------------------------------------------------------------------------------------------------------

    def peer_up(self, channel: Channel) -> None:
        peer = channel.name
        if peer not in self._lost:
            return
        if self._table.alive(peer) and self._lost[peer] == channel.creation:
            del self._lost[peer]  # only the connection was lost
        else:
            self._timers.start(("link", peer), LINK_PAUSE, self._link, peer)

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        if lost:
            self._lose(channel.name, channel.creation)

    def peer_unreachable(self, peer: Atom) -> None:
        if self._table[peer].dial_failure in ("busy", "refuses"):  # it has returned
            self._lost.pop(peer, None)
        elif not self._table.alive(peer):
            self._lose(peer)

    def _lease_changed(self, change: NodeAlive | NodeDead) -> None:
        if isinstance(change, NodeDead):
            self._lose(change.node)
        elif change.node in self._contacts:
            self._met_at = self._kernel.now()
            self._found(change.node)

    def _creation_changed(self, change: PeerChanged) -> None:
        """A contact has restarted within its lease, and its heartbeat has come through another member."""
        peer = change.after
        is_relayed = peer.name in self._lost and peer.is_alive and not peer.is_connected
        if is_relayed and peer.creation not in (change.before.creation, self._lost[peer.name]):
            self._found(peer.name)

    def _contacts_found(self, contacts: Sequence[Atom]) -> None:
        if not contacts:  # a lookup that failed says nothing
            return
        known, self._contacts = self._contacts, {peer: None for peer in contacts if peer != self._kernel.name}
        lost, self._lost = self._lost, {peer: one for peer, one in self._lost.items() if peer in self._contacts}
        for peer in self._contacts:
            if peer not in known:
                self._met_at = self._kernel.now()
                if lost and not self._table.alive(peer):  # it may be the successor, at another address
                    self._lose(peer)
                    self._dial(peer)

    def _view_changed(self, what: Notification) -> None:
        if isinstance(what, Left):
            self._is_running = False
            self._lost.clear()
        elif isinstance(what, PeerUp):
            self._is_running = True
            self._lost.pop(Atom(what.peer), None)

    # --- dialling -----------------------------------------------------------------------------------------------------

    def _lose(self, peer: Atom, creation: int | None = None) -> None:
        if self._is_running and peer in self._contacts:
            self._lost.setdefault(peer, creation)
            if "dial" not in self._timers:  # all members notice a loss at once, so they spread their dials
                self._timers.start("dial", self._kernel.rng.random() * self._mean_pause(), self._dial_all)

    def _found(self, peer: Atom) -> None:
        if peer in self._lost:
            del self._lost[peer]
            self._overlay.idle.release(peer)

    def _mean_pause(self) -> float:
        return self._pause * max(1.0, self._table.member_count / MAX_DIALLERS)

    def _dial_all(self) -> None:
        if not self._lost:
            return
        rng = self._kernel.rng
        self._timers.start("dial", self._mean_pause() * rng.uniform(0.8, 1.2), self._dial_all)
        if self._from_dns:
            self._overlay.look_up_contacts()
        for peer in rng.sample(list(self._lost), min(len(self._lost), MAX_DIALS)):
            self._dial(peer)

    def _dial(self, peer: Atom) -> None:
        if self._kernel.channel(peer) is None:
            self._kernel.dial(peer, "joining")

    def _link(self, peer: Atom) -> None:
        """Ask once. A contact that has left its cluster refuses, and the overlay goes on at its own pace."""
        if peer in self._lost and self._kernel.channel(peer) is not None:
            del self._lost[peer]
            self._overlay.link(peer)
