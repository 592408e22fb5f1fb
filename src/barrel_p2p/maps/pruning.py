"""``prune_on_peer_down``: a copy has no entries that only a dead node has written.

Pruning leaves no tombstones, and copies prune at different times. So a copy also refuses these entries until their
writer is back. A writer that never had a lease here may have died before this node joined, or its entries may have
overtaken its first heartbeat. It counts as dead unless it gets a lease within ``lease_ms``.
"""

from __future__ import annotations

from collections.abc import Iterable

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.peer import OnLease, State
from barrel_p2p.membership.service import Membership
from barrel_p2p.replication.driver import ReplicaDriver
from barrel_p2p.replication.entry import Entry
from barrel_p2p.replication.map_state import Prune
from barrel_p2p.replication.replica_events import WriterReturned
from barrel_p2p.replication.version_vector import MAX_WRITERS
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.types import Atom


class Pruning:
    """Prunes one copy of a map, from ``start`` to ``stop``."""

    _replica: ReplicaDriver

    def __init__(self, context: ServiceContext, membership: Membership) -> None:
        self._membership = membership
        self._table = membership.table
        self._lease_s = context.options.lease_ms / 1000
        # An entry stays until the writer is back, or ``MAX_WRITERS`` others have followed.
        self._dead: dict[Atom, None] = {}  # Membership forgets them after minutes, and a copy may be away for longer.
        self._awaited = Timers(context)  # by writer

    def start(self, replica: ReplicaDriver, writers: Iterable[Atom]) -> None:
        """``writers`` are those of the entries that were on disk."""
        self._replica = replica
        self._membership.watch(OnLease(self._lease_changed))
        for writer in writers:
            if not self._table.alive(writer):
                self._await_lease(writer)

    def stop(self) -> None:
        self._membership.unwatch(OnLease(self._lease_changed))
        self._awaited.close()

    def check(self, entry: Entry) -> str | None:
        """Return why an entry of another copy is refused."""
        writer = entry.node
        if writer is None or entry.more or self._table.alive(writer):
            return None
        is_unknown = writer not in self._dead and self._table[writer].state is State.UNKNOWN
        if is_unknown and len(self._awaited) < MAX_WRITERS:
            self._await_lease(writer)
            return None
        put_newest(self._dead, writer, None, MAX_WRITERS)
        return "dead_node"

    def _await_lease(self, writer: Atom) -> None:
        self._awaited.ensure(writer, self._lease_s, self._prune, writer)

    def _lease_changed(self, what: NodeAlive | NodeDead) -> None:
        self._awaited.cancel(what.node)
        if isinstance(what, NodeDead):
            self._prune(what.node)
        elif what.node in self._dead:
            del self._dead[what.node]
            self._replica.tell(WriterReturned(what.node))

    def _prune(self, writer: Atom) -> None:
        put_newest(self._dead, writer, None, MAX_WRITERS)
        self._replica.write(Prune(writer))
