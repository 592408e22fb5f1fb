"""Lets the nodes in ``admin_nodes`` remove a pin of this node while it runs: ``barrel keys unpin --on``.
In strict mode, the connection to that name closes too. With trust on first use it stays open, because that node would
reconnect, and its old key would be pinned again.

The request is ``{Pid, Name}``. That process gets ``{SERVICE, WasPinned}``, or ``{SERVICE, Text}`` with a refusal.
"""

from __future__ import annotations

import logging
from typing import Any, Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.context import NodeService
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import ConfigError
from barrel_p2p.term.types import Atom, Pid

log = logging.getLogger("barrel_p2p.keys")

SERVICE: Final = Atom(Feature.KEY_ADMIN.value)


class KeyAdmin(NodeService):
    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        kernel.serve(SERVICE, self._received)

    def stop(self) -> None:
        self._kernel.serve(SERVICE, None)

    def _received(self, channel: Channel, request: Any) -> None:
        match request:
            case (Pid() as asker, Atom() as name) if asker.node == channel.name:
                self._kernel.runtime.send(None, asker, (SERVICE, self._unpin(channel, name)))

    def _unpin(self, channel: Channel, name: Atom) -> bool | str:
        keys, node = self._kernel.carrier.keys, self._kernel.name
        if not channel.is_admin:
            return (
                f"{channel.name} may not remove pins of {node}: add it to the admin_nodes of that node. If it has "
                "admin_nodes, give the command one of these names with --as"
            )
        if keys is None:
            return f"{node} has no pins, because its carrier is not QUIC"
        try:
            was_pinned = keys.unpin(name)
        except ConfigError as error:
            return f"{node} has kept the pin: {error}"
        is_revoked = self._kernel.options.trust_mode == "strict"
        if is_revoked and name != channel.name:  # The asker needs its answer.
            self._kernel.connections.disconnect(name)
        if was_pinned:
            log.warning("%s has removed the pin of %s", channel.name, name, extra={"peer": channel.name})
        return was_pinned
