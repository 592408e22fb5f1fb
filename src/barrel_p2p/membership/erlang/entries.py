"""Lets Erlang nodes forget the entries of a dead Erlang node, and gives these entries back when that node returns.

The Erlang library drops a node's *entries*, its services and its candidates in elections, only when it loses that
node as a neighbour. A tombstone would be final, because an Erlang node never writes an entry again. So this node casts
``remove_node``, which leaves no trace.

Only this node may be cut off from the owner. So an Erlang node is told only once the owner's lease has ended there too.

An Erlang node also forgets the tombstones of a neighbour that it loses. It then accepts the old entries again, from a
node that hasn't yet heard of their end. So a node that has passed on the entries of an incarnation repeats their
tombstones when that incarnation ends.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import BarrelError
from barrel_p2p.membership.erlang.tasks import ErlangTasks
from barrel_p2p.membership.owned_map import OwnedMap
from barrel_p2p.membership.peer import PeerChanged
from barrel_p2p.membership.service import Membership
from barrel_p2p.process.call import GEN_CAST
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.term.node_name import has_ephemeral_name
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.leases")

REMOVE_NODE: Final = Atom("remove_node")
MERGE_REMOTE: Final = Atom("merge_remote")
SETTLE_S: Final = 1.0  # The changes of this time share an update. A node that has returned sends its entries meanwhile.
RETRY: Final = Backoff(1.0, 30.0)  # while the two nodes disagree about who is alive
MAX_REMEMBERED: Final = 256  # nodes in each table


class _Copy(Struct):
    """The entries on one Erlang node.

    Attributes:
        restored: The Erlang nodes whose entries it has got since their leases began.
        disconnected: The nodes whose entries it has dropped together with a dead channel, until it has them again.
        ended: The nodes whose tombstones it must get again, until it has got them.
    """

    outdated: asyncio.Event = field(default_factory=asyncio.Event)
    restored: set[Atom] = set()
    disconnected: dict[Atom, None] = {}
    ended: dict[Atom, None] = {}


class ErlangEntries:
    """Keeps the copy of ``entries`` on each Erlang member in step with the leases. ``server`` has that copy.

    Args:
        clears_former_incarnation: Whether Erlang nodes never send back the entries of other nodes. This node then can't
            learn what its former incarnation has left there, so it replaces all its entries on each of them once.
    """

    def __init__(
        self,
        context: ServiceContext,
        entries: OwnedMap,
        membership: Membership,
        server: Atom,
        *,
        clears_former_incarnation: bool = False,
    ) -> None:
        self._context = context
        self._entries = entries
        self._table = membership.table
        self._server = server
        self._clears_former_incarnation = clears_former_incarnation and not has_ephemeral_name(context.name)
        self._cleared: dict[Atom, None] = {}  # Erlang nodes. An entry ends as the oldest of too many.
        self._copies: dict[Atom, _Copy] = {}  # until the task of the member ends
        #: For Erlang nodes that connect later. An entry ends as the oldest of too many, and its tombstones expire.
        self._ended: dict[Atom, None] = {}
        membership.watch(self._peer_changed)
        membership.on_erlang_disconnect.append(self._disconnected)
        self._tasks = ErlangTasks(context, membership, self._follow)

    async def stop(self) -> None:
        await self._tasks.stop()

    def _peer_changed(self, change: PeerChanged) -> None:
        if change.lease is not None and not change.after.is_client:
            for copy in self._copies.values():
                copy.restored.discard(change.node)
                copy.outdated.set()
        if change.incarnation_change is not None and change.node in self._entries.told_to_erlang:
            self._incarnation_ended(change.node)

    def _incarnation_ended(self, node: Atom) -> None:
        self._entries.told_to_erlang.remove(node)
        put_newest(self._ended, node, None, MAX_REMEMBERED)
        for copy in self._copies.values():
            put_newest(copy.ended, node, None, MAX_REMEMBERED)
            copy.outdated.set()

    def _disconnected(self, member: Atom, node: Atom) -> None:
        """With the channel to a former incarnation, the Erlang node has dropped the entries of the new one too."""
        copy = self._copies.get(member)
        if copy is not None:
            copy.restored.discard(node)
            put_newest(copy.disconnected, node, None, MAX_REMEMBERED)
            copy.outdated.set()

    async def _follow(self, member: Atom) -> None:
        copy = self._copies[member] = _Copy(ended=self._ended.copy())
        retry_s: float | None = None
        try:
            if self._clears_former_incarnation and member not in self._cleared:
                self._clear_former_incarnation(member)
            while True:
                await self._context.sleep(SETTLE_S)
                copy.outdated.clear()
                is_complete = await self._update(member, copy)
                retry_s = None if is_complete else RETRY.after(retry_s or 0.0)
                with suppress(TimeoutError):
                    async with self._context.timeout(retry_s):
                        await copy.outdated.wait()
                    retry_s = None
        finally:
            if self._copies.get(member) is copy:
                del self._copies[member]

    def _clear_former_incarnation(self, member: Atom) -> None:
        """The Python nodes that knew the former incarnation's entries may all have ended too."""
        with suppress(BarrelError):  # The channel has overflowed, and the next one tries again.
            self._cast(member, (REMOVE_NODE, self._context.name))
            for delta in self._entries.own_entries():
                self._cast(member, (MERGE_REMOTE, delta))
            put_newest(self._cleared, member, None, MAX_REMEMBERED)

    async def _update(self, member: Atom, copy: _Copy) -> bool:
        """Return whether nothing is left to do. Clients leave the work to Python members, if there are any."""
        try:
            has_repeated = self._repeat_tombstones(member, copy)
            if self._context.is_client and self._table.python_members() and not copy.disconnected:
                return has_repeated
            has_restored = self._restore_living(member, copy)
            has_removed = await self._remove_dead(member)
        except BarrelError as error:
            log.debug("%s can't be told of other Erlang nodes: %s", member, error, extra={"peer": member})
            return False
        return has_repeated and has_restored and has_removed

    def _repeat_tombstones(self, member: Atom, copy: _Copy) -> bool:
        """Return whether all are sent. Those of a dead Python node wait until the ``Reaper`` has made them."""
        hidden = self._entries.hidden_nodes() if copy.ended else []
        unreaped = [node for node in hidden if node in copy.ended and self._table[node].library == "python"]
        due = copy.ended.keys() - unreaped
        if due:
            for delta in self._entries.tombstones_of(due):
                self._cast(member, (MERGE_REMOTE, delta))
        copy.ended = dict.fromkeys(unreaped)
        return not unreaped

    def _restore_living(self, member: Atom, copy: _Copy) -> bool:
        """Return whether all are sent. Entries stay hidden until their node says that they are still current."""
        owners = [peer.name for peer in self._table if peer.runs_erlang and peer.name != member]
        for owner in owners:
            if owner not in copy.restored and not self._entries.is_hidden(owner):
                self._send_entries(member, owner)
                copy.restored.add(owner)
        for owner in copy.disconnected:
            if owner not in owners and self._table.alive(owner):
                self._send_entries(member, owner)
        copy.disconnected.clear()
        return copy.restored.issuperset(owners)

    def _send_entries(self, member: Atom, owner: Atom) -> None:
        for delta in self._entries.for_erlang(owner):
            self._cast(member, (MERGE_REMOTE, delta))

    async def _remove_dead(self, member: Atom) -> bool:
        """Return whether the member agrees about all dead owners, and so was told to forget them."""
        if not self._dead_owners():
            return True
        living = await self._context.rpc(member, "barrel_p2p", "members", [], None)
        if not isinstance(living, list):
            return False
        dead = self._dead_owners()
        agreed = [owner for owner in dead if owner not in living]
        for owner in agreed:
            self._cast(member, (REMOVE_NODE, owner))
        return agreed == dead

    def _dead_owners(self) -> list[Atom]:
        owners = [self._table[node] for node in self._entries.hidden_nodes()]
        return [peer.name for peer in owners if not (peer.is_alive or peer.is_client or peer.library == "python")]

    def _cast(self, member: Atom, request: tuple[Atom, Any]) -> None:
        self._context.send(member, self._server, (GEN_CAST, request))
