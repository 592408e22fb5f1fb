"""Opens and ends the copies of one node: those of maps, of reminders, and of a program's own CRDTs."""

from __future__ import annotations

from typing import Final

from barrel_p2p.copies.delivery import DRAIN_S, Delivery
from barrel_p2p.copies.hand_over import HandOver
from barrel_p2p.copies.holders import Everywhere, Name
from barrel_p2p.copies.sharing import Copy, Sharing
from barrel_p2p.copies.syncing import Syncing
from barrel_p2p.distribution.context import NodeService
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.membership.joining.status import JoinStatus
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.replication.service import Replication


class Copies(NodeService):
    def __init__(
        self, kernel: Kernel, overlay: Overlay, replication: Replication, membership: Membership, status: JoinStatus
    ) -> None:
        self._is_client = kernel.is_client
        self.status: Final = status
        self.sharing: Final = Sharing(kernel, overlay, membership)
        self.holders: Final = self.sharing.holders
        self.syncing: Final = Syncing(kernel, overlay, replication, membership, status, self.holders)
        hand_over = HandOver(kernel, overlay, replication, membership, status, self.holders, self.syncing)
        self.delivery: Final = Delivery(kernel, status, hand_over)

    def open(self, name: Name, copy: Copy) -> None:
        if not isinstance(name, Everywhere):
            self.status.use()
        self.sharing.add(name, copy)

    def close(self, name: Name, *, delivers: bool = True) -> None:
        """End a copy. If it owes writes, its replica lingers until another node has them."""
        copy = self.sharing.copies.get(name)
        if copy is None:  # The node has stopped.
            return
        is_whole_cluster = self.syncing.is_alone(name) and not self._is_client
        is_being_pulled = bool(copy.replica.machine.receivers)
        if delivers and not is_whole_cluster and (copy.owes_writes or is_being_pulled):
            self.delivery.linger(name, copy)
        else:
            copy.end()
        self.sharing.remove(name)
        self.syncing.news.set()

    @property
    def owes_writes(self) -> bool:
        return any(copy.owes_writes for copy in self.sharing.copies.values())

    async def drain(self, seconds: float = DRAIN_S) -> None:
        """Deliver the writes of this node, and finish the copies that it is sending."""
        await self.delivery.drain(self.sharing.copies, seconds)

    async def stop(self) -> None:
        self.sharing.stop()
        await self.delivery.stop()
