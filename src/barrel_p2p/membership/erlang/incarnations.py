"""Ends the services and candidates of an Erlang node with the incarnation that wrote them.

A node of the Erlang library has the same creation in each incarnation, so an old pid may name an unrelated process.
Unlike a Python node, it doesn't remove what its former incarnation has left. So this node asks it on each new channel
which entries it has, and removes the others everywhere. Entries that are hidden stay hidden until the answer has come.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import BarrelError
from barrel_p2p.membership.erlang.tasks import ErlangTasks
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.owned_map import Inventory, NodeOperation, OwnedMap
from barrel_p2p.membership.peer import PeerChanged
from barrel_p2p.membership.service import Membership
from barrel_p2p.replication.hlc import from_term, to_term
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom, Pid

log = logging.getLogger("barrel_p2p.leases")

#: How long the entries of a living node wait for its answer. That covers two dials. By then, the nodes that do reach it
#: have removed its old entries.
ANSWER_TIMEOUT_S: Final = 15.0
RETRY: Final = Backoff(0.25, 30.0)  # A node accepts connections before its library has started.

#: Asks an Erlang node for the name and the pid of each of its entries. None: the answer has an unknown shape.
ListEntries = Callable[[ServiceContext, Atom], Awaitable[list[tuple[Any, Pid]] | None]]


class ErlangIncarnations:
    """Tells ``entries`` by ``write`` which nodes are alive, and what each Erlang node has.

    Args:
        needs_channel: Whether to hide an Erlang node's entries as soon as its channel is lost. It may restart within
            its lease, and the next call to an old pid would dial the new incarnation.
    """

    def __init__(
        self,
        context: ServiceContext,
        entries: OwnedMap,
        write: Callable[[NodeOperation], None],
        membership: Membership,
        list_entries: ListEntries,
        *,
        needs_channel: bool = False,
    ) -> None:
        self._context = context
        self._entries = entries
        self._write = write
        self._list_entries = list_entries
        self._needs_channel = needs_channel
        # An entry stays until the node's entries are shown, or found to be dropped.
        self._unchecked: set[Atom] = set()  # Erlang nodes whose hidden entries may be those of a former incarnation
        self._timeouts = Timers(context)  # by node
        membership.watch(self._peer_changed)
        self._checks = ErlangTasks(context, membership, self._check)

    async def stop(self) -> None:
        self._timeouts.close()
        await self._checks.stop()

    def _peer_changed(self, change: PeerChanged) -> None:
        node = change.node
        has_lost_channel = change.before.is_connected and not change.after.is_connected
        if isinstance(change.lease, NodeDead):
            self._hide(node, runs_erlang=change.before.runs_erlang)
        elif has_lost_channel and self._needs_channel and change.after.runs_erlang:
            self._hide(node, runs_erlang=True)

        if node in self._unchecked and change.after.runs_erlang:
            self._timeouts.ensure(node, ANSWER_TIMEOUT_S, self._give_up, node)
        elif change.has_arrived or (change.after.is_alive and node in self._unchecked):
            self._show(node)

    def _hide(self, node: Atom, *, runs_erlang: bool) -> None:
        self._timeouts.cancel(node)
        self._write(NodeDead(node))
        if runs_erlang:
            self._unchecked.add(node)
            self._unchecked = {known for known in self._unchecked if self._entries.is_hidden(known)}

    def _show(self, node: Atom) -> None:
        self._timeouts.cancel(node)
        self._unchecked.discard(node)
        self._write(NodeAlive(node))

    def _give_up(self, node: Atom) -> None:
        text = "%s doesn't tell this node whether it has restarted, so its services and candidates may be outdated"
        log.warning(text, node, extra={"peer": node})
        self._show(node)

    async def _check(self, node: Atom) -> None:
        delay = 0.0
        while (inventory := await self._ask(node)) is None:
            delay = RETRY.after(delay)
            await self._context.sleep(delay)
        self._write(inventory)
        self._show(node)

    async def _ask(self, node: Atom) -> Inventory | None:
        """First move the node's clock past its known entries. Before its restart, it may have been ahead."""
        latest = max((entry.stamp for entry in self._entries.of_node(node).values()), default=0)
        try:
            clock = await self._context.rpc(node, "barrel_p2p_hlc", "update", [to_term(latest)], None)
            listed = await self._list_entries(self._context, node)
        except BarrelError as error:
            log.debug("%s doesn't list its entries: %s", node, error, extra={"peer": node})
            return None
        stamp = from_term(clock)
        if stamp is None or listed is None:
            return None
        return Inventory(node, stamp, {term_key(name): pid for name, pid in listed})
