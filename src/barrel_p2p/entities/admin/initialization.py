"""The cluster's memory that it has been initialized, for hosts with ``auto_init=False``.

Each node that knows it has a note on its disk, and offers a service in the registry. Each node that sees the service
takes the note. So the news reaches all members, also those that join later, and survives a stop of all nodes.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Final

from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.registry.state import ServiceChange
from barrel_p2p.storage.embedded.known import KnownKinds
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.storage")

SERVICE: Final = Atom("barrel_p2p_initialized")


class Initialization(NodeService):
    """A cluster that leaves ``auto_init`` on and never runs ``init`` has neither the note nor the service."""

    def __init__(self, context: ServiceContext, registry: RegistryService, known: KnownKinds) -> None:
        self._context = context
        self._registry = registry
        self._known = known
        self._timers = Timers(context)
        self._is_offered = False
        known.changed = self._known_changed
        if not (context.is_client and context.options.auto_init):
            registry.watch_internal(self._services_changed)

    def stop(self) -> None:
        self._timers.close()
        self._known.changed = lambda: None

    async def init(self) -> bool:
        """Return False if this node knew already that the cluster is initialized. Raises StoreError."""
        await self._known.flush()
        if is_new := not self._known.is_initialized:
            log.info("an operator has initialized the cluster on %s", self._context.name)
        self._known.note_initialized()
        await self._known.flush()
        return is_new

    def _services_changed(self, changes: Sequence[ServiceChange]) -> None:
        if any(change.name == SERVICE for change in changes):
            self._known.note_initialized()

    def _known_changed(self) -> None:
        if self._known.is_initialized and not self._context.options.auto_init:
            self._known.note_initialized()  # saved states show it too
        if self._known.has_note and not self._is_offered and not self._context.is_client:
            self._is_offered = True
            self._timers.start("offer", 0, self._offer)  # the registry may be calling

    def _offer(self) -> None:
        process = self._context.runtime.names["net_kernel"]  # it lives as long as the node
        self._registry.register(SERVICE, process.pid, {})
