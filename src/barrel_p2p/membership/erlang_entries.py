"""Lets Erlang nodes forget the entries of a dead Erlang node, and gives these entries back when that node returns.

The Erlang library drops a node's services and candidates only when it loses that node as a neighbour. A tombstone would
be final, because an Erlang node never writes an entry again. So this node casts ``remove_node``, which leaves no trace.

Only this node may be cut off from the owner. So an Erlang node is told only once the owner's lease has ended there too.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import BarrelError
from barrel_p2p.membership.erlang_tasks import ErlangTasks
from barrel_p2p.membership.owned_map import OwnedMap
from barrel_p2p.membership.peer import PeerChanged
from barrel_p2p.membership.service import Membership
from barrel_p2p.process.call import GEN_CAST
from barrel_p2p.replication.wire import delta_parts
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.leases")

REMOVE_NODE: Final = Atom("remove_node")
MERGE_REMOTE: Final = Atom("merge_remote")
SETTLE_S: Final = 1.0  # The changes of this time share an update. A node that has returned sends its entries meanwhile.
RETRY: Final = Backoff(1.0, 30.0)  # while the two nodes disagree about who is alive


class _Copy(Struct):
    """The entries on one Erlang node. It has got those of the nodes in ``restored`` since their leases began."""

    outdated: asyncio.Event = field(default_factory=asyncio.Event)
    restored: set[Atom] = set()


class ErlangEntries:
    """Keeps the copy of ``entries`` on each Erlang member in step with the leases. ``server`` has that copy."""

    def __init__(self, context: ServiceContext, entries: OwnedMap, membership: Membership, server: Atom) -> None:
        self._context = context
        self._entries = entries
        self._table = membership.table
        self._server = server
        self._copies: dict[Atom, _Copy] = {}
        membership.watch(self._peer_changed)
        self._tasks = ErlangTasks(context, membership, self._follow)

    async def stop(self) -> None:
        await self._tasks.stop()

    def _peer_changed(self, change: PeerChanged) -> None:
        if change.lease is not None and not change.after.is_client:
            for copy in self._copies.values():
                copy.restored.discard(change.node)
                copy.outdated.set()

    async def _follow(self, member: Atom) -> None:
        copy = self._copies[member] = _Copy()
        retry_s: float | None = None
        try:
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

    async def _update(self, member: Atom, copy: _Copy) -> bool:
        """Return whether nothing is left to do. Clients leave the work to Python members, if there are any."""
        if self._context.is_client and self._table.python_members():
            return True
        try:
            has_restored = self._restore_living(member, copy)
            has_removed = await self._remove_dead(member)
        except BarrelError as error:
            log.debug("%s can't be told of other Erlang nodes: %s", member, error, extra={"peer": member})
            return False
        return has_restored and has_removed

    def _restore_living(self, member: Atom, copy: _Copy) -> bool:
        """Entries stay hidden until their node has said that they are not those of a former run."""
        owners = [peer.name for peer in self._table if peer.runs_erlang and peer.name != member]
        for owner in owners:
            if owner not in copy.restored and not self._entries.is_hidden(owner):
                for delta in delta_parts(list(self._entries.of_node(owner).values())):
                    self._cast(member, (MERGE_REMOTE, delta))
                copy.restored.add(owner)
        return copy.restored.issuperset(owners)

    async def _remove_dead(self, member: Atom) -> bool:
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
