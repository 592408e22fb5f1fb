"""The module ``barrel_p2p_entity``, through which Erlang and Elixir call the entities of exported kinds.

They can't find an entity themselves, so the process of their remote call makes the call for them.
"""

from __future__ import annotations

from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.distribution.remote.timeouts import DEFAULT_TIMEOUT_MS, seconds_of
from barrel_p2p.errors import Refused
from barrel_p2p.process.call import call
from barrel_p2p.process.names import entity
from barrel_p2p.support.shown import shown
from barrel_p2p.term.texts import text_if_valid

MODULE: Final = "barrel_p2p_entity"


class ExportedKinds:
    def __init__(self, context: ServiceContext) -> None:
        self._name = context.name
        self._kinds: set[str] = set()
        context.exports.serve(self._call, MODULE, "call")

    def add(self, kind: str) -> None:
        self._kinds.add(kind)

    async def _call(self, kind: Any, key: Any, request: Any, timeout_ms: Any = DEFAULT_TIMEOUT_MS) -> Any:
        kind = text_if_valid(kind)
        if not isinstance(kind, str):
            raise Refused(f"the kind of an entity is an atom or a binary, not {shown(kind, 100)}")
        if kind not in self._kinds:
            name = shown(str(kind), 100)
            raise Refused(f"{self._name} doesn't export the kind {name}: call node.entities.export({name}) there")
        timeout = seconds_of(timeout_ms)
        # An entity must get the same key, whichever language starts it.
        return await call(entity(str(kind), text_if_valid(key)), request, timeout)
