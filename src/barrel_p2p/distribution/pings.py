"""Asks whether a peer answers, as ``net_adm:ping`` does. The peer answers after it has taken all earlier messages."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import Connections, PeerListener
from barrel_p2p.errors import BarrelError
from barrel_p2p.process.call import GEN_CALL, alias_tag, call
from barrel_p2p.process.current import current
from barrel_p2p.process.reasons import is_word
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.support.futures import set_result, waiting_in
from barrel_p2p.term.types import Atom

NET_KERNEL: Final = Atom("net_kernel")


class Pings(PeerListener):
    """Pings other nodes.

    Each method returns whether the peer has answered in time, and dials the peer if necessary.
    """

    def __init__(self, runtime: Runtime, connections: Connections) -> None:
        self._runtime = runtime
        self._connections = connections
        self._request = (Atom("is_auth"), runtime.name)
        self._answers: dict[asyncio.Future[Any], Atom] = {}

    async def for_program(self, peer: Atom, timeout: float) -> bool:
        """This ping is an ordinary call, so it counts as a use of the channel."""
        token = current.set(None)  # else a busy channel would hold the calling process beyond the timeout
        try:
            answer = await call((NET_KERNEL, peer), self._request, timeout=timeout, node=self._runtime)
        except (BarrelError, OSError):
            return False
        finally:
            current.reset(token)
        return is_word(answer, "yes")

    async def for_service(self, peer: Atom, timeout: float) -> bool:
        """This ping sends no signal of a process, not even a monitor, because a stop would wait for that to arrive."""
        runtime = self._runtime
        if peer == runtime.name:
            return True
        alias = runtime.reference()
        message = (GEN_CALL, (runtime.pid, alias_tag(alias)), self._request)
        with waiting_in(self._answers, peer) as answer:
            runtime.aliases[alias._etf] = answer
            try:
                self._connections.to(peer).send_to_name(runtime.pid, NET_KERNEL, message)
                await asyncio.wait([answer], timeout=timeout)
            except (BarrelError, OSError):
                return False
            finally:
                runtime.aliases.pop(alias._etf, None)
        return answer.done() and is_word(answer.result(), "yes")

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        if not channel.settled:  # Else the ping or its answer takes the next channel.
            self.peer_unreachable(channel.name)

    def peer_unreachable(self, peer: Atom) -> None:
        for answer, asked in self._answers.items():
            if asked == peer:
                set_result(answer, None)
