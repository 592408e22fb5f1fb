"""The interface through which the registry asks the pools about names that are reserved, but not yet offered.

A pooled server is offered to other nodes only when it can serve. Until then, the names that it registers are reserved.
"""

from __future__ import annotations

from typing import Any

from barrel_p2p.process.labels import Meta
from barrel_p2p.registry.state import Service
from barrel_p2p.term.types import Pid


class Reservations:
    """The services of the servers that aren't offered yet. This base class is empty, see ``pools/offers.py``."""

    def add_name(self, name: Any, pid: Pid, meta: Meta) -> bool:
        """Return whether ``pid`` is such a server, which then has the name. Raises as ``Registry.register``."""
        return False

    def update(self, name: Any, meta: Meta) -> bool:
        """Return whether such a server has the name, whose metadata is then replaced."""
        return False

    def remove_name(self, name: Any) -> None:
        """Undo ``add_name``."""

    def service(self, name: Any) -> Service | None:
        return None
