"""Makes requests for a lock, a global name or a leadership wait until the node belongs to a cluster.

Without this, a node that only fails to join would grant itself whatever its cluster has granted to another node.
"""

from __future__ import annotations

from typing import Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import NotConnected
from barrel_p2p.membership.joining.status import JoinState, JoinStatus
from barrel_p2p.support.waiting import raise_next_turn

NO_EXCLUSION: Final = "nothing would keep others from the same lock, name or leadership"


class Attachment:
    """Tells whether this node belongs to a cluster, and waits for that.

    It keeps no state, so each answer follows ``status``.
    """

    def __init__(self, context: ServiceContext, status: JoinStatus) -> None:
        self._context = context
        self._status = status

    @property
    def can_ask(self) -> bool:
        """Whether a request for a lock or a name reaches a cluster. A client needs a connection to a member."""
        return bool(self._status.connected_members()) if self._context.is_client else self._status.is_attached

    @property
    def is_seeking(self) -> bool:
        """Whether the node can't ask a cluster yet, but looks for one."""
        return not (self.can_ask or self._status.is_stopped or self._has_no_cluster)

    @property
    def _has_no_cluster(self) -> bool:
        has_left_for_good = self._status.state is JoinState.LEFT and not self._context.options.contact_nodes
        return self._status.is_standalone_client or (self._context.is_client and has_left_for_good)

    async def wait_to_ask(self) -> None:
        """Wait until ``can_ask``. Raises NotConnected if the node stops, or is a client that looks for no cluster.

        A client that has only connected joins first. Otherwise it would ask only the members that it happens to know.
        """
        await self._status.use_and_wait()
        await self._status.wait(lambda: not self.is_seeking)
        if self.can_ask:
            return
        if self._status.is_stopped:
            await raise_next_turn(NotConnected(f"{self._context.name} has stopped before it has found its cluster"))
        await raise_next_turn(self._status.no_cluster(NO_EXCLUSION))

    def prepare_candidacy(self) -> None:
        """Let a client that has only connected join, because no member would hear of its candidate.

        Raises:
            NotConnected: This node is a client without contacts or connections.
        """
        if not (self._status.is_attached or self._status.is_stopped):
            self._status.require(NO_EXCLUSION)

    def wait_reasons(self) -> list[str]:
        """For the text of a timeout. A member's readiness has its own reasons."""
        return ["this client reaches no member of its cluster"] if self._context.is_client and not self.can_ask else []
