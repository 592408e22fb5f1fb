"""The ``Peer`` records of one node. Services read them, and only ``Evidence`` writes them."""

from __future__ import annotations

from collections.abc import Iterator

from barrel_p2p.membership.peer import PathState, Peer, State
from barrel_p2p.term.node_name import has_ephemeral_name
from barrel_p2p.term.types import Atom


class MembershipTable:
    """The record of each node.

    ``table[node]`` is the record of any node, also of an unknown one. ``own`` is the record of this node.
    """

    def __init__(self, own: Peer) -> None:
        self._name = own.name
        self._peers: dict[Atom, Peer] = {}  # until ``Evidence`` forgets the node, minutes after it has gone
        # Indexes of the records, because each tick asks for their sizes. Their entries change and end with the records.
        self._alive: dict[Atom, None] = {}
        self._members: dict[Atom, None] = {}
        self._erlang: dict[Atom, None] = {}
        self.put(own)

    def __getitem__(self, node: Atom) -> Peer:
        return self._peers.get(node) or Peer(node, is_client=has_ephemeral_name(node))

    def __iter__(self) -> Iterator[Peer]:
        """The records of the other nodes."""
        return iter([peer for peer in self._peers.values() if peer.name != self._name])

    def alive(self, node: Atom) -> bool:
        """Whether a node has a lease. This node always has one."""
        return node in self._alive

    def is_gone(self, peer: Peer) -> bool:
        """Whether the cluster goes on without a node, so that nobody waits for its word, by whichever way.

        A silent node that never had a lease is gone as well. But a newcomer knows no leases yet, so it must wait for
        its first neighbour.
        """
        if peer.state is State.UNKNOWN and peer.path is PathState.SILENT:
            return peer.is_client or self.has_other_members
        return peer.state in (State.DEAD, State.ENDED) or peer.has_closed_port

    # --- lists, each sorted and with this node ------------------------------------------------------------------------

    def nodes(self) -> list[Atom]:
        """The living members and clients."""
        return sorted(self._alive)

    def members(self) -> list[Atom]:
        return sorted(self._members)

    def python_nodes(self) -> list[Atom]:
        return [node for node in self.nodes() if node not in self._erlang]

    def python_members(self) -> list[Atom]:
        return [node for node in self.members() if node not in self._erlang]

    @property
    def count(self) -> int:
        return len(self._alive)

    @property
    def member_count(self) -> int:
        return len(self._members)

    @property
    def has_other_members(self) -> bool:
        return any(node != self._name for node in self._members)

    @property
    def mixed(self) -> bool:
        """Whether a living node runs the Erlang library."""
        return bool(self._erlang)

    # --- writing ------------------------------------------------------------------------------------------------------

    def put(self, peer: Peer) -> None:
        self._peers[peer.name] = peer
        _index(self._alive, peer.name, peer.is_alive)
        _index(self._members, peer.name, peer.is_member)
        _index(self._erlang, peer.name, peer.runs_erlang)

    def forget(self, node: Atom) -> None:
        """Drop the record of a node without a lease."""
        self._peers.pop(node, None)


def _index(index: dict[Atom, None], node: Atom, belongs: bool) -> None:
    if belongs:
        index[node] = None
    else:
        index.pop(node, None)
