"""Lets the nodes in ``admin_nodes`` remove a pin of this node while it runs: ``barrel keys unpin --on``.
In strict mode, the connection to that name closes too. With trust on first use it stays open, because that node would
reconnect, and its old key would be pinned again.

The request is ``{Pid, Name}``. That process gets ``{SERVICE, WasPinned}``, or ``{SERVICE, Text}`` with a refusal.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Any, Final, cast

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.context import NodeService
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import ConfigError
from barrel_p2p.support.tasks import Tasks, cancel_and_wait
from barrel_p2p.term.types import Atom, Pid

if TYPE_CHECKING:
    from barrel_p2p.distribution.connect.carrier_quic import QuicCarrier

log = logging.getLogger("barrel_p2p.keys")

SERVICE: Final = Atom(Feature.KEY_ADMIN.value)
ANSWER_S: Final = 3.0  # for the disk; less than the command waits
MAX_REQUESTS: Final = 1000  # that wait for the disk


class KeyAdmin(NodeService):
    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._tasks = Tasks(kernel.runtime.loop)
        kernel.serve(SERVICE, self._received)

    async def stop(self) -> None:
        self._kernel.serve(SERVICE, None)
        await cancel_and_wait(*self._tasks)

    def _received(self, channel: Channel, request: Any) -> None:
        match request:
            case (Pid() as requester, Atom() as name) if requester.node == channel.name:
                if (refusal := self._refusal(channel)) is not None:
                    self._kernel.runtime.send(None, requester, (SERVICE, refusal))
                else:
                    self._tasks.start(self._answer(requester, name))

    def _refusal(self, channel: Channel) -> str | None:
        node = self._kernel.name
        if not channel.is_admin:
            return (
                f"{channel.name} may not remove pins of {node}: add it to the admin_nodes of that node. If it has "
                "admin_nodes, give the command one of these names with --as"
            )
        if self._kernel.carrier.keys is None:
            return f"{node} has no pins, because its carrier is not QUIC"
        if len(self._tasks) >= MAX_REQUESTS:
            return f"{node} has kept the pin, because its disk hangs"
        return None

    async def _answer(self, requester: Pid, name: Atom) -> None:
        pins = cast("QuicCarrier", self._kernel.carrier).pin_writer  # no other carrier has keys
        removing = pins.unpin(name)
        await asyncio.wait([removing], timeout=ANSWER_S)
        if not removing.done():
            text = f"{self._kernel.name} still has the pin, because its disk hangs. It removes the pin afterwards"
            self._kernel.runtime.send(None, requester, (SERVICE, text))
        is_awaited = removing.done()
        try:
            result: bool | str = await asyncio.shield(removing)
        except ConfigError as error:
            result = f"{self._kernel.name} has kept the pin: {error}"
        else:
            self._removed(requester.node, name, was_pinned=bool(result))
        if is_awaited:
            self._kernel.runtime.send(None, requester, (SERVICE, result))

    def _removed(self, admin: Atom, name: Atom, *, was_pinned: bool) -> None:
        is_revoked = self._kernel.options.trust_mode == "strict"
        if is_revoked and name != admin:  # The requester needs its answer.
            self._kernel.connections.disconnect(name)
        if was_pinned:
            log.warning("%s has removed the pin of %s", admin, name, extra={"peer": admin})
