"""The cluster's memory that it has been initialized, and its id.

Each node that knows it has a note on its disk, and offers a service in the registry. Each node that sees the service
takes the note. So the news reaches all members, also those that join later, and survives a stop of all nodes. A node
that knows only of saved states, or of an id, takes the note when it sees a host of entities.

``init`` also makes a random *id*. Two clusters may meet, as when one gets an address that the other remembers. Hosts
with different ids then ignore each other, so that neither history replaces the other.

An id is *final* once a host has saved states under it. Until then it gives way to a final id, or to a smaller one.
So two operators who initialize one cluster at the same time don't split it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Any, Final

from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.entities.wire import ENTITIES
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.registry.state import ServiceChange
from barrel_p2p.storage.embedded.known import ClusterId, KnownKinds
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.storage")

SERVICE: Final = Atom("barrel_p2p_initialized")
MAX_ID: Final = 64  # characters


class Initialization(NodeService):
    """Spreads the news that the cluster is initialized.

    A cluster that begins by itself and never runs ``init`` has neither the note nor the service.

    Attributes:
        changed: Called when this node's id has changed, or the nodes that have another one.
    """

    def __init__(self, context: ServiceContext, registry: RegistryService, known: KnownKinds) -> None:
        self._context = context
        self._registry = registry
        self.known = known
        self._timers = Timers(context)
        self._once = OnceLog(log)
        self._has_seen_host = False
        self._is_offered = False
        self._has_states = False
        self._told: object = None
        self.changed: Callable[[], None] = lambda: None
        known.changed = self._review_soon
        registry.watch_internal(self._services_changed)

    def stop(self) -> None:
        self._timers.close()
        self.known.changed = lambda: None

    async def init(self) -> bool:
        """Return False if this node knew already that the cluster is initialized. Raises StoreError."""
        await self.known.flush()
        if is_new := not self.known.is_initialized:
            log.info("an operator has initialized the cluster on %s", self._context.name)
            self.known.record_cluster(ClusterId(self._context.rng.randbytes(8).hex()))
        self.known.record_initialized()
        await self.known.flush()
        return is_new

    def states_saved(self) -> None:
        """This host has saved states."""
        self._has_states = True
        self._review()

    def _services_changed(self, changes: Sequence[ServiceChange]) -> None:
        if any(change.name == SERVICE for change in changes):
            self.known.record_initialized()
            self._review_soon()
        if not self._has_seen_host and any(change.name.startswith(ENTITIES) for change in changes):
            self._has_seen_host = True
            self._review_soon()

    def _review_soon(self) -> None:
        self._timers.ensure("review", 0, self._review)  # the registry may be calling

    def _review(self) -> None:
        known = self.known
        if known.is_loading:
            return
        if known.is_initialized and self._has_seen_host and not self._context.begins_clusters:
            known.record_initialized()
        ids = {each.node: _id_in(each.meta) for each in self._registry.lookup(SERVICE)}
        if not known.cluster.is_final:
            known.record_cluster(self._choose(ids))
        known.foreign_nodes = frozenset(node for node, each in ids.items() if known.is_foreign(each.final_value))
        self._offer()
        self._warn_of_foreign_nodes(ids)
        if (news := (known.cluster, known.foreign_nodes)) != self._told:
            self._told = news
            self.changed()

    def _choose(self, ids: dict[Atom, ClusterId]) -> ClusterId:
        """Between two clusters that have met, a new node belongs to that of its contacts, or else of its peers."""
        ours = self.known.cluster
        final = {node: each for node, each in ids.items() if each.is_final}
        if not final:
            value = min(filter(None, [ours.value, *(each.value for each in ids.values())]), default="")
            return ClusterId(value, is_final=self._has_states and bool(value))
        same = [node for node, each in final.items() if each.value == ours.value]
        contacts = [node for node in final if node in self._context.options.contact_nodes]
        connected = [node for node in final if self._context.is_connected(node)]
        candidates = {final[node] for node in same or contacts or connected or final}
        return candidates.pop() if len(candidates) == 1 else ours

    def _offer(self) -> None:
        if not self.known.has_note or self._context.is_client:
            return
        cluster = self.known.cluster
        meta = {"id": cluster.value, "is_final": cluster.is_final} if cluster.value else {}
        if self._is_offered:
            self._registry.update(SERVICE, meta)
            return
        process = self._context.runtime.names.get("net_kernel")
        if process is not None:  # It ends only in the stop of the node, whose timers may still fire.
            self._is_offered = True
            self._registry.register(SERVICE, process.pid, meta)

    def _warn_of_foreign_nodes(self, ids: dict[Atom, ClusterId]) -> None:
        text = (
            "%s has met %s, which belongs to a cluster that was initialized separately. Each cluster keeps its own "
            "entities and saved states, but they now share all else, such as maps and pools. Give each its own secret"
        )
        for node in sorted(self.known.foreign_nodes):
            self._once.warning(text, self._context.name, node, cause=ids[Atom(node)], extra={"peer": node})


def _id_in(meta: Any) -> ClusterId:
    """A node that was initialized without an id offers none."""
    value = meta.get("id")
    if not (isinstance(value, str) and value.isalnum() and len(value) <= MAX_ID):
        return ClusterId()
    return ClusterId(value, is_final=meta.get("is_final") is True)
