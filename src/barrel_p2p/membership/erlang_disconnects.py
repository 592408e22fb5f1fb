"""Makes nodes of the Erlang library disconnect a node that was killed, or a Python node whose machine has failed.

They ignore a closed port and the tick time, so ``global:trans`` and other calls of all their ``nodes()`` would wait for
five minutes.

The end of a lease is no reason. That node may only be busy, and it would not notice the disconnect for a minute.
"""

from __future__ import annotations

import logging
from contextvars import Context
from typing import Any, Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.errors import BarrelError
from barrel_p2p.support.tasks import Tasks, cancel_and_wait
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.membership")

PROBE_MS: Final = 2000  # several round trips around the world
TIMEOUT_S: Final = 10.0  # The default lease. An Erlang node that takes longer counts as dead itself.


class ErlangDisconnects(PeerListener, NodeService):
    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._tasks = Tasks(context.runtime.loop)
        self._is_stopped = False
        self._erlang_has_ticks = context.options.over_tcp
        context.listen(self)

    async def stop(self) -> None:
        self._is_stopped = True
        await cancel_and_wait(*self._tasks)

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        if self._is_stopped or not self._has_failed(channel):
            return
        for other in self._context.channels.values():
            if not other.is_python and not other.is_c_node:
                self._tasks.start(self._disconnect(other.name, channel.name), Context())

    def _has_failed(self, channel: Channel) -> bool:
        if channel.close_kind == "timeout":  # An Erlang node that was only paused would never dial again.
            return channel.is_python and not self._erlang_has_ticks
        return channel.close_kind == "unreachable"

    async def _disconnect(self, erlang: Atom, failed: Atom) -> None:
        """The Erlang node tries its own channel first, because that may belong to the next run by now."""

        async def run(module: str, function: str, *args: Any) -> Any:
            return await self._context.rpc(erlang, module, function, list(args), TIMEOUT_S)

        try:
            connected = await run("erlang", "nodes")
            if not isinstance(connected, list) or failed not in connected:
                return  # The probe would dial.
            answer = await run("rpc", "call", failed, Atom("erlang"), Atom("node"), [], PROBE_MS)
            if answer == ("badrpc", "timeout") and not self._context.is_connected(failed):
                await run("erlang", "disconnect_node", failed)
        except BarrelError as error:
            log.debug("%s may still wait for %s: %s", erlang, failed, error, extra={"peer": erlang})
