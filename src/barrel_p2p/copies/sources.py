"""Which nodes may have entries of a map that this node lacks. These are its *sources*.

A node that has a map open is a *holder*, and the cluster lists the holders (see ``holders.py``). But that list may be
late or incomplete. So there are two kinds of sources:

1. The listed holders. Clients deliver their writes to members, so they count only if no member is a holder.
2. The nodes that may be holders without being listed: those that talk to this node, because their news may still be
   under way, and those whose maps the list doesn't know, such as Erlang nodes.

Nobody waits for a node that is *gone*: it has stopped, its lease has ended, or its port is closed. So it is no source.
There is one exception. A listed holder stays a source if only a dial has found its port closed. That address may have
been wrong, and the copy of a living holder must not count as empty.
"""

from __future__ import annotations

from collections.abc import Iterable

from barrel_p2p.copies.holders import Holders, Name
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.term.types import Atom


class Sources:
    """Finds the sources of a copy.

    It keeps no state, so each answer follows the present membership.
    """

    def __init__(self, node: Atom, overlay: Overlay, table: MembershipTable, holders: Holders) -> None:
        self._node = node
        self._overlay = overlay
        self._table = table
        self._holders = holders

    def of(self, name: Name) -> list[Atom]:
        """The listed holders come first."""
        holders = self.remaining_holders(name)
        listed = self._members_among(holders) or holders
        unlisted = self._possible_holders(with_clients=not holders)
        return list(dict.fromkeys([*listed, *unlisted]))

    def members(self, name: Atom) -> list[Atom]:
        """The members among the sources, the best one to ask first."""
        holders = self._holders.of(name)
        members = self._members_among(self.of(name))
        return sorted(members, key=lambda node: (node not in holders, not self.is_near(node)))

    def remaining_holders(self, name: Name) -> list[Atom]:
        """The listed holders that aren't gone."""
        listed = self._holders.of(name)
        return [node for node in listed if self._table[node].may_have_wrong_address or not self._is_gone(node)]

    def is_near(self, node: Atom) -> bool:
        """Whether asking a node needs no dial and no wait: it is connected, and not silent."""
        peer = self._table[node]
        return peer.is_connected and peer.is_responsive

    def _possible_holders(self, *, with_clients: bool) -> list[Atom]:
        neighbours = self._overlay.responsive
        if not with_clients:
            neighbours = self._members_among(neighbours)
        new_members = self._members_among(self._overlay.linked)  # A neighbour is known before its lease.
        members = dict.fromkeys([*self._table.members(), *new_members])
        unsure = [node for node in members if self.is_near(node) or self._holders.is_unknown(node)]
        return [node for node in (*neighbours, *unsure) if node != self._node and not self._is_gone(node)]

    def _members_among(self, nodes: Iterable[Atom]) -> list[Atom]:
        return [node for node in nodes if not self._table[node].is_client]

    def _is_gone(self, node: Atom) -> bool:
        return self._table.is_gone(self._table[node])
