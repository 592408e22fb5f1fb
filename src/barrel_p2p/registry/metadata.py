"""Fetches the metadata of a service that a search has found.

The answer to a search has only a node and a pid, and Erlang nodes accept no other form. The metadata comes from a
remote call of ``barrel_p2p:lookup/1``, which is part of the Erlang library's API. Python nodes export it too.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import BarrelError
from barrel_p2p.registry.search import MAX_NAME
from barrel_p2p.registry.state import SERVICE_ENTRY, Service
from barrel_p2p.term.size import fits
from barrel_p2p.term.types import Atom, Pid

LOOKUP: Final = ("barrel_p2p", "lookup")
WAIT_S: Final = 2.0  # for a new connection and one round trip


class Metadata:
    """Asks other nodes for the metadata of their services, and answers such questions.

    Args:
        lookup: The services of a name that this node knows.
    """

    def __init__(self, context: ServiceContext, lookup: Callable[[Any], list[Service]]) -> None:
        self._context = context
        self._lookup = lookup
        context.exports.serve(self._entries, *LOOKUP)

    async def fetch(self, name: Any, node: Atom, pid: Pid) -> Mapping[Any, Any] | None:
        """The metadata of one instance. None if its node doesn't answer, or doesn't offer the service any more."""
        try:
            answer = await self._context.rpc(node, *LOOKUP, [name], WAIT_S)
        except BarrelError:
            return None
        match answer:
            case ("ok", list(entries)):
                for entry in entries:
                    match entry:
                        case (_, _, process, offerer, Mapping() as meta) if (offerer, process) == (node, pid):
                            return meta
        return None

    def _entries(self, name: Any) -> tuple[Atom, Any]:
        services = self._lookup(name) if fits(name, MAX_NAME) else []
        if not services:
            return (Atom("error"), Atom("not_found"))
        return (Atom("ok"), [(SERVICE_ENTRY, s.name, s.pid, s.node, s.meta) for s in services])
