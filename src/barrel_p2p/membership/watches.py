"""The watches of ``node.watch_members``."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

from barrel_p2p.distribution.context import NodeService
from barrel_p2p.membership.peer import Peer, PeerChanged, State
from barrel_p2p.membership.service import Membership
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.watch import Feed, Nothing, Watch, Watches
from barrel_p2p.term.types import Atom


@dataclass(frozen=True, slots=True)
class MemberChange:
    """An item of ``Node.watch_members``."""

    node: Atom
    """The name of the member."""
    status: Literal["joined", "left", "failed"]
    """``"joined"`` for a living member. ``"left"`` if the member has sent a stop notice. ``"failed"`` if its lease
    has ended, or if it has restarted, without a stop notice. A failed member may only be cut off, and joins again when
    it returns."""


class MemberWatches(NodeService):
    def __init__(self, runtime: Runtime, membership: Membership) -> None:
        table = membership.table
        self._incarnations = {node: _incarnation_of(table[node]) for node in table.members()}
        self._watches: Watches[_MemberFeed] = Watches(runtime)
        membership.watch(self._peer_changed)

    def open(self) -> Watch[MemberChange]:
        return self._watches.open(_MemberFeed(sorted(self._incarnations)), None)

    def stop(self) -> None:
        self._watches.end()

    def _peer_changed(self, change: PeerChanged) -> None:
        peer = change.after
        incarnation = _incarnation_of(peer)
        if peer.name in self._incarnations:
            self._check_end(peer, incarnation)
        if not peer.is_member:
            return
        if peer.name not in self._incarnations:
            self._tell(MemberChange(peer.name, "joined"))
        if self._incarnations.get(peer.name) is None:
            self._incarnations[peer.name] = incarnation

    def _check_end(self, peer: Peer, incarnation: int | None) -> None:
        has_restarted = incarnation is not None and self._incarnations[peer.name] not in (None, incarnation)
        if peer.is_member and not has_restarted:
            return
        del self._incarnations[peer.name]
        has_left = peer.state is State.ENDED and not has_restarted
        self._tell(MemberChange(peer.name, "left" if has_left else "failed"))

    def _tell(self, change: MemberChange) -> None:
        for feed in self._watches.feeds_of(None):
            feed.record(change)


def _incarnation_of(peer: Peer) -> int | None:
    """The creation of a member, if it is known. An Erlang node tells it only to the nodes that connect to it."""
    if peer.library == "python":
        return peer.lease_creation
    return peer.creation if peer.is_connected and peer.is_responsive else None


class _MemberFeed(Feed[MemberChange]):
    """Keeps at most an end and a join for each member, so that a slow reader still sees a restart."""

    def __init__(self, members: Iterable[Atom]) -> None:
        super().__init__()
        # An entry stays until the reader takes the change.
        self._pending: OrderedDict[tuple[Atom, Literal["join", "end"]], MemberChange] = OrderedDict()
        for node in members:
            self.record(MemberChange(node, "joined"))

    def record(self, change: MemberChange) -> None:
        node = change.node
        if change.status == "joined":
            self._pending[node, "join"] = change
        else:
            unread_join = self._pending.pop((node, "join"), None)
            if unread_join is None or (node, "end") in self._pending:
                self._pending[node, "end"] = change
        self.changed.set()

    def take(self) -> MemberChange | Nothing:
        if not self._pending:
            return Nothing.NEW
        _, change = self._pending.popitem(last=False)
        return change
