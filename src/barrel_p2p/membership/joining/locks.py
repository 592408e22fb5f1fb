"""When a node may ask for a lock, a global name or a leadership.

A node that only fails to join must not grant itself what its cluster has granted to another node.
"""

from __future__ import annotations

from typing import Final

from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import NotConnected
from barrel_p2p.membership.joining.on_demand import OnDemand
from barrel_p2p.membership.joining.status import JoinState, JoinStatus
from barrel_p2p.membership.service import Membership
from barrel_p2p.support.waiting import raise_next_turn

NO_EXCLUSION: Final = "nothing would keep others from the same lock, name or leadership"


class LockAccess:
    def __init__(self, kernel: Kernel, membership: Membership, status: JoinStatus, on_demand: OnDemand) -> None:
        self._kernel = kernel
        self._membership = membership
        self._status = status
        self._on_demand = on_demand

    @property
    def can_ask(self) -> bool:
        """Whether a request for a lock reaches a cluster. A client needs a connection to a member."""
        return bool(self._membership.connected_members()) if self._kernel.is_client else self._status.is_attached

    @property
    def is_seeking(self) -> bool:
        """Whether the node can't ask a cluster yet, but looks for one."""
        kernel, status = self._kernel, self._status
        has_left_for_good = kernel.is_client and status.state is JoinState.LEFT and not kernel.options.contact_nodes
        return not (self.can_ask or status.is_stopped or status.is_standalone_client or has_left_for_good)

    async def wait_to_ask(self) -> None:
        """Wait until ``can_ask``. Raises NotConnected if the node stops, or is a client that looks for no cluster."""
        await self._on_demand.use_and_wait()  # Otherwise a client would ask only the members that it happens to know.
        await self._status.wait(lambda: not self.is_seeking)
        if self.can_ask:
            return
        if self._status.is_stopped:
            await raise_next_turn(NotConnected(f"{self._kernel.name} has stopped before it has found its cluster"))
        await raise_next_turn(self._on_demand.no_cluster(NO_EXCLUSION))

    def prepare_candidacy(self) -> None:
        """Let a client join, or no member hears of its candidate. Raises NotConnected if it can't join anybody."""
        if not (self._status.is_attached or self._status.is_stopped):
            self._on_demand.require(NO_EXCLUSION)

    def reasons_not_to_ask(self) -> list[str]:
        """For the text of a timeout. A member's readiness has its own reasons."""
        return ["this client reaches no member of its cluster"] if self._kernel.is_client and not self.can_ask else []
