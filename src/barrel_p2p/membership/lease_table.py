"""The common part of the leases of Erlang nodes and of nodes of this library."""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct

from barrel_p2p.replication.crdt import Applied
from barrel_p2p.term.types import Atom

MAX_NODES: Final = 4096  # The size limit of the table, well above what heartbeat gossip can carry.


class NodeAlive(Struct, frozen=True):
    """The node has a lease now."""

    node: Atom


class NodeDead(Struct, frozen=True):
    """The lease of the node has ended. Leaving a view doesn't end it."""

    node: Atom


class NodeRestarted(Struct, frozen=True):
    """The node has restarted, before or after its lease ended. All processes of its former creation are dead."""

    node: Atom


class LeaseTable:
    """A ``Replicated`` whose changes are ``NodeAlive``, ``NodeDead`` and ``NodeRestarted``."""

    def merge_custom(self, term: Any, wall_ms: int) -> Applied:
        return Applied(refused={"unknown_broadcast": 1})

    def comparable(self) -> None:
        """A copy is small and a few seconds old at most, so it is pulled whole."""
