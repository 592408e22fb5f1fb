"""The module ``barrel_p2p_pool``, through which Erlang and Elixir call exported pools.

They can't pick an instance themselves, so the process of their remote call makes the call for them.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.distribution.remote.timeouts import DEFAULT_TIMEOUT_MS, seconds_of
from barrel_p2p.errors import ConfigError, EncodeError, Refused
from barrel_p2p.process.call import call
from barrel_p2p.process.names import ServerName
from barrel_p2p.registry.service import copied, name_key
from barrel_p2p.servers.pooled import POOL
from barrel_p2p.support.shown import shown
from barrel_p2p.term.texts import text_if_valid
from barrel_p2p.term.types import Atom

MODULE: Final = "barrel_p2p_pool"


class ExportedPools:
    def __init__(self, context: ServiceContext) -> None:
        self._node = context.name
        self._addresses: dict[Hashable, ServerName] = {}
        context.exports.serve(self._call, MODULE, "call")

    def add(self, name: object) -> None:
        labels = None
        if isinstance(name, ServerName) and name.registry == POOL:
            labels = None if name._labels is None or name._labels.is_for_start else name._labels
            name = name.name
        try:
            key = name_key(name)
        except EncodeError as error:
            raise ConfigError(f'export takes the name in via("pool", name), not {shown(name, 100)}') from error
        self._addresses[key] = ServerName(POOL, copied(name), _labels=labels)

    async def _call(self, name: object, request: object, timeout_ms: object = DEFAULT_TIMEOUT_MS) -> object:
        return await call(self._address_of(name), request, seconds_of(timeout_ms))

    def _address_of(self, name: object) -> ServerName:
        text = str(name) if isinstance(name, Atom) else text_if_valid(name)
        address = self._addresses.get(name_key(name)) or self._addresses.get(name_key(text))
        if address is None:
            label = shown(text, 100)
            raise Refused(f"{self._node} doesn't export the pool {label}: call node.pools.export({label}) there")
        return address
