"""Decides which rows in the version vector of a map are past, and when the row of a client ends.

The vector has a *row* for each writer: its last sign of life, and the *span* of its stamps that this copy has seen.
Rows that no longer change are archived, so that they needn't be sent regularly. A *past* row goes only to nodes that
lack it, and an *unshared* row stays here. The *hard horizon* is the stamp below which all tombstones are collected.

==========================================  ======================================================================
the row of                                  becomes
==========================================  ======================================================================
a member                                    *past* at the second full hour after its last sign of life
a client with values in the map             the same
a client without values                     *unshared* behind the hard horizon, where other nodes don't take it
==========================================  ======================================================================

Equal copies agree on their past rows, because the rule uses only the row, the values and the hour. An hour is
twelve periods of the vectors, so all nodes have the last state of a row by then.

The span of a client keeps its removed values away. Its row ends when the hard horizon has passed its last value. It
stays for as long as a member is away that left while the map had these values.
"""

from __future__ import annotations

from bisect import bisect_left

from barrel_p2p.replication.hlc import HOUR
from barrel_p2p.replication.ormap import ORMap
from barrel_p2p.replication.version_vector import MAX_WRITERS, VersionVector
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.term.node_name import has_ephemeral_name
from barrel_p2p.term.types import Atom


class PastWriters:
    """Looks after the vector ``seen`` of ``entries`` on ``node``. ``ttl`` is that of tombstones, as a stamp."""

    def __init__(self, node: Atom, entries: ORMap, seen: VersionVector, ttl: int) -> None:
        self._node = node
        self._entries = entries
        self._seen = seen
        self._ttl = ttl
        # These two have clients, each with the stamp at which the map last had its values.
        self._expiring: dict[Atom, int] = {}  # until the hard horizon has passed that stamp
        self._retained: dict[Atom, int] = {}  # from then on, until one of ``_absent`` returns
        self._absent: set[Atom] = set()  # members for which a client is retained; emptied when one of them returns

    def had_values(self, node: Atom, stamp: int) -> None:
        """The map may have had values of a writer until ``stamp``."""
        if self._is_client(node) and node in self._seen:
            self._retained.pop(node, None)
            self._expiring[node] = stamp
            self._seen.unarchive(node)

    def archive(self, now: int, hard: int) -> None:
        """Archive the recent rows that are old enough."""
        for node in self._entries.take_changed_writers():
            self.had_values(node, now)
        hour_ago = (now // HOUR - 1) * HOUR
        for node, _, heard in list(self._seen.rows(self._seen.recent)):
            if self._is_client(node) and not self._entries.has_values_of(node):
                self._expiring.setdefault(node, self._retained.pop(node, 0))
                if heard < hard:
                    self._seen.archive(node, self._seen.unshared)
            elif heard < hour_ago and node != self._node:
                self._seen.archive(node, self._seen.past)

    def forget_clients(self, hard: int) -> None:
        """End the rows of clients that nobody needs any more. ``archive`` must come first."""
        if self._absent and not self._absent.isdisjoint(self._seen.heard_since(hard)):
            self._expiring |= self._retained
            self._retained.clear()
            self._absent.clear()
        due: dict[Atom, int] = {}
        for node, values_at in list(self._expiring.items()):
            if node not in self._seen or self._entries.has_values_of(node):
                del self._expiring[node]
            elif max(values_at, self._seen.heard(node)) < hard:
                due[node] = self._expiring.pop(node)
        if due:
            self._end_or_retain(due, hard)

    def _end_or_retain(self, clients: dict[Atom, int], hard: int) -> None:
        """Retain a client if a member that is away may return with its values. End the rows of the other clients.

        Such a member was last heard between the client's first write and its last value, give or take ``ttl``.
        """
        seen = self._seen
        beginnings = {node: (span[0] or heard) - self._ttl for node, span, heard in seen.rows(clients)}
        candidates = seen.rows(seen.heard_since(min(beginnings.values())))
        away = sorted((heard, node) for node, _, heard in candidates if heard < hard and not has_ephemeral_name(node))
        for client, values_at in clients.items():
            end = max(values_at, seen.heard(client)) + self._ttl
            first = bisect_left(away, (beginnings[client],))
            if first < len(away) and away[first][0] <= end:
                put_newest(self._retained, client, values_at, MAX_WRITERS)
                self._await_return(away[first][1])
            else:
                seen.discard(client)

    def _await_return(self, member: Atom) -> None:
        if len(self._absent) >= 2 * MAX_WRITERS:  # The vector has forgotten half of them.
            self._absent = {node for node in self._absent if node in self._seen}
        self._absent.add(member)

    def _is_client(self, node: Atom) -> bool:
        return node != self._node and has_ephemeral_name(node)
