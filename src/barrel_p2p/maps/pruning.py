"""``prune_on_peer_down``: a copy has no entries that only a dead node has written.

Pruning leaves no tombstones, and copies prune at different times. So a copy also refuses these entries until their
writer is back. A writer that never had a lease here may have died before this node joined, or its entries may have
overtaken its first heartbeat. It counts as dead unless it gets a lease within ``lease_ms``.

A writer that restarts within its lease never counts as dead, and only its new incarnation knows what its file has. So
that incarnation *disowns* the entries in its name that it lacks: it answers each with a tombstone just above it, which
spares what other nodes have written since. If the new incarnation doesn't open the map within ``lease_ms``, it counts
as dead until it does.
"""

from __future__ import annotations

from collections.abc import Hashable

from barrel_p2p.copies.holders import Holders
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead, NodeRestarted
from barrel_p2p.membership.peer import OnIncarnation, State
from barrel_p2p.membership.service import Membership
from barrel_p2p.replication.driver import ReplicaDriver
from barrel_p2p.replication.entry import Entry, tombstone
from barrel_p2p.replication.hlc import successor
from barrel_p2p.replication.map_state import Prune
from barrel_p2p.replication.ormap import ORMap
from barrel_p2p.replication.replica_events import WriterReturned
from barrel_p2p.replication.version_vector import MAX_WRITERS
from barrel_p2p.replication.wire import delta_parts
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.types import Atom


class Pruning:
    """Prunes one copy of a map, from ``start`` to ``stop``. This incarnation has no stamp below ``first_stamp``."""

    _replica: ReplicaDriver
    _entries: ORMap

    def __init__(
        self, context: ServiceContext, membership: Membership, holders: Holders, name: Atom, first_stamp: int
    ) -> None:
        self._context = context
        self._holders = holders
        self._name = name
        self._first_stamp = first_stamp
        self._membership = membership
        self._table = membership.table
        self._lease_s = context.options.lease_ms / 1000
        # An entry stays until the writer is back, or ``MAX_WRITERS`` others have followed.
        self._dead: dict[Atom, None] = {}  # Membership forgets them after minutes, and a copy may be away for longer.
        self._awaited = Timers(context)  # by writer
        self._absent: set[Atom] = set()  # restarted writers without the map, until they open it or their lease ends
        self._disowned: dict[Hashable, Entry] = {}  # tombstones, until the next turn of the event loop

    def start(self, replica: ReplicaDriver, entries: ORMap) -> None:
        """``entries`` has what was on disk."""
        self._replica = replica
        self._entries = entries
        self._membership.watch(OnIncarnation(self._run_changed))
        for writer in entries.writers:
            if not self._table.alive(writer):
                self._await_lease(writer)

    def stop(self) -> None:
        self._membership.unwatch(OnIncarnation(self._run_changed))
        self._awaited.close()

    def check(self, entry: Entry) -> str | None:
        """Return why an entry of another copy is refused."""
        writer = entry.node
        if writer is None or entry.more:
            return None
        if writer == self._context.name and self._is_of_former_incarnation(entry):
            self._disown(entry)
            return "dead_node"
        if self._table.alive(writer):
            return "dead_node" if writer in self._absent else None
        is_unknown = writer not in self._dead and self._table[writer].state is State.UNKNOWN
        if is_unknown and len(self._awaited) < MAX_WRITERS:
            self._await_lease(writer)
            return None
        put_newest(self._dead, writer, None, MAX_WRITERS)
        return "dead_node"

    def holder_changed(self, node: Atom) -> None:
        if self._holders.has_open(node, self._name) and self._table.alive(node):
            self._awaited.cancel(node)
            if node in self._absent:
                self._absent.remove(node)
                self._replica.tell(WriterReturned(node))

    def _is_of_former_incarnation(self, entry: Entry) -> bool:
        mine = self._entries.find(entry.index)
        is_lacking = mine is None or (not mine.live and mine.stamp <= entry.stamp)
        return is_lacking and entry.stamp < self._first_stamp and not self._context.is_client

    def _disown(self, entry: Entry) -> None:
        if not self._disowned:
            self._context.call_soon(self._remove_disowned)  # A merge is under way.
        self._disowned[entry.index] = tombstone(entry.key, successor(entry.stamp))

    def _remove_disowned(self) -> None:
        removals, self._disowned = list(self._disowned.values()), {}
        if not self._replica.is_closed:
            for delta in delta_parts(removals):
                self._replica.learn(delta)
            self._replica.joiner.add_entries(removals)

    def _await_lease(self, writer: Atom) -> None:
        self._awaited.ensure(writer, self._lease_s, self._prune, writer)

    def _run_changed(self, what: NodeAlive | NodeDead | NodeRestarted) -> None:
        if isinstance(what, NodeRestarted):
            if not self._holders.has_open(what.node, self._name):
                self._awaited.ensure(what.node, self._lease_s, self._prune_absent, what.node)
            return
        self._awaited.cancel(what.node)
        self._absent.discard(what.node)
        if isinstance(what, NodeDead):
            self._prune(what.node)
        elif what.node in self._dead:
            del self._dead[what.node]
            self._replica.tell(WriterReturned(what.node))

    def _prune_absent(self, writer: Atom) -> None:
        if not self._holders.is_unknown(writer):  # An Erlang node, for one, doesn't list its maps.
            self._absent.add(writer)
            self._replica.write(Prune(writer))

    def _prune(self, writer: Atom) -> None:
        put_newest(self._dead, writer, None, MAX_WRITERS)
        self._replica.write(Prune(writer))
