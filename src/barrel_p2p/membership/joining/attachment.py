"""Tells whether a node belongs to a cluster, and so may take a lock, a global name or a leadership.

Without this, a node that only fails to join would grant itself whatever its cluster has granted to another node.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextvars import Context
from typing import Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import NotConnected
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.support.tasks import start_task
from barrel_p2p.support.waiting import raise_next_turn, wait_until
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.membership")

FIRST_LEASES_S: Final = 5.0  # A new neighbour that answers sends the leases of all members well within this time.


class Attachment(PeerListener):
    """A member is attached once it has joined its contacts, or at once if it has none. It then stays attached, because
    the last survivor must go on with its work. A client is attached only while it knows a living member.

    A connected Erlang node counts as a member, because stock Erlang has no membership.

    Args:
        is_ready: Whether the node has looked for its contacts, and may work.
        join: Joins a cluster through a connected member.

    Attributes:
        on_change: Each is called when ``is_attached`` has changed.
    """

    def __init__(
        self,
        kernel: Kernel,
        overlay: Overlay,
        membership: Membership,
        is_ready: Callable[[], bool],
        join: Callable[[Atom], Awaitable[None]],
    ) -> None:
        self._kernel = kernel
        self._overlay = overlay
        self._membership = membership
        self._is_ready = is_ready
        self._join = join
        self._joining: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()
        self._is_stopped = False
        self.is_attached = False
        self.on_change: list[Callable[[], None]] = []

    def start(self) -> None:
        self._kernel.listen(self)
        self._membership.watch(lambda change: self.review())
        self._overlay.listen(lambda what: self.review())
        self.review()

    def stop(self) -> None:
        self._is_stopped = True
        self._changed.set()
        if self._joining is not None:
            self._joining.cancel()

    @property
    def can_ask(self) -> bool:
        """Whether a request for a lock or a name reaches a cluster. A client needs a connection to a member."""
        return bool(self.connected_members()) if self._kernel.is_client else self.is_attached

    @property
    def is_seeking(self) -> bool:
        """Whether the node can't ask a cluster yet, but looks for one."""
        return not (self.can_ask or self._is_stopped or self._is_adrift)

    async def wait_to_ask(self) -> None:
        """Wait until ``can_ask``. Raises NotConnected if the node stops, or is a client that looks for no cluster.

        A client that has only connected joins first. Otherwise it would ask only the members that it happens to know.
        """
        if self._is_adrift and not self._is_stopped:
            self._join_one_of([node for node in self.connected_members() if self._is_python(node)])
        if self._joining is not None and not self._joining.done():
            await asyncio.wait([self._joining])
        await wait_until(lambda: not self.is_seeking, self._changed)
        if self.can_ask:
            return
        if self._is_stopped:
            await raise_next_turn(NotConnected(f"{self._kernel.name} has stopped before it has found its cluster"))
        await raise_next_turn(self._no_cluster())

    def prepare_candidacy(self) -> None:
        """Let a client that has only connected join, because no member would hear of its candidate.

        Raises:
            NotConnected: This node is a client without contacts or connections.
        """
        if not self._is_adrift or self.is_attached or self._is_stopped:
            return
        members = self.connected_members()
        if not members:
            raise self._no_cluster()
        self._join_one_of(members)

    def _is_python(self, node: Atom) -> bool:
        return self._kernel.channels[node].is_python

    def _join_one_of(self, members: list[Atom]) -> None:
        if members and (self._joining is None or self._joining.done()):
            self._joining = start_task(self._join_through(members[0]), self._kernel.runtime.loop, context=Context())

    async def _join_through(self, member: Atom) -> None:
        try:
            await self._join(member)
        except NotConnected as error:
            log.warning("%s can't join the cluster whose lock, name or election it wants: %s", self._kernel.name, error)
        else:
            await wait_until(lambda: self.is_attached or self._is_adrift, self._changed, FIRST_LEASES_S)

    def obstacles(self) -> list[str]:
        """For the text of a timeout. A member's readiness has its own reasons."""
        return ["this client reaches no member of its cluster"] if self._kernel.is_client and not self.can_ask else []

    @property
    def _is_adrift(self) -> bool:
        return self._kernel.is_client and not self._kernel.options.contact_nodes and not self._overlay.linked

    def _no_cluster(self) -> NotConnected:
        return NotConnected(
            f"{self._kernel.name} is a client in no cluster, so nothing would keep others from the same lock, name or "
            "leadership: give it contact_nodes"
        )

    def connected_members(self) -> list[Atom]:
        table = self._membership.table
        return [channel.name for channel in self._channels_to_members() if not table.is_gone(table[channel.name])]

    def _channels_to_members(self) -> list[Channel]:
        return [channel for channel in self._kernel.channels.values() if keeps_locks(channel)]

    # --- events -------------------------------------------------------------------------------------------------------

    def peer_up(self, channel: Channel) -> None:
        self.review()

    def peer_down(self, channel: Channel, reason: object, *, lost: bool) -> None:
        self.review()

    def review(self) -> None:
        is_client = self._kernel.is_client
        if self._is_stopped or (self.is_attached and not is_client):
            return
        is_attached = (
            (self._is_ready() and not is_client)
            or self._membership.table.has_other_members
            or any(not channel.is_python for channel in self._channels_to_members())
        )
        self._changed.set()
        if is_attached != self.is_attached:
            self.is_attached = is_attached
            for watcher in self.on_change:
                watcher()


def keeps_locks(channel: Channel) -> bool:
    """Whether a peer has a say in ``global``. Clients, hidden Erlang nodes and C nodes have none."""
    return (channel.is_published or channel.is_python) and not (channel.is_client or channel.is_c_node)
