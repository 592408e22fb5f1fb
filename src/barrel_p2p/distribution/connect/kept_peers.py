"""Keeps the connections to some nodes, for programs that wait for what these nodes send."""

from __future__ import annotations

import asyncio
from typing import Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import Connections, PeerListener
from barrel_p2p.errors import NotConnected
from barrel_p2p.support.clock import LoopClock, Timers
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Atom

CAUSE: Final = "kept_peers"
REDIAL_S: Final = 2.0  # short beside the start of a program, and one cheap dial for it


class KeptPeers(PeerListener):
    def __init__(self, connections: Connections) -> None:
        self._dials = Timers(LoopClock(asyncio.get_running_loop()))
        self._connections = connections
        self._kept: set[Atom] = set()  # until the program disconnects the peer
        self._stopped = asyncio.Event()
        connections.listen(self)

    async def connect(self, peer: Atom) -> None:
        """Connect to a node as soon as it can be reached, and again whenever the channel is lost.

        Raises:
            AuthError, HandshakeError: The node refuses this one, or this one refuses it.
            NotConnected: This node has stopped.
        """
        self._kept.add(peer)
        try:
            while True:
                try:
                    await self._connections.connect(peer, CAUSE)
                    return
                except NotConnected:
                    if await wait_until(self._stopped.is_set, self._stopped, REDIAL_S):
                        raise
        except BaseException:
            self.forget(peer)
            raise

    def has(self, peer: Atom) -> bool:
        return peer in self._kept

    def forget(self, peer: Atom) -> None:
        """Don't connect any more."""
        self._kept.discard(peer)
        self._dials.cancel(peer)

    def stop(self) -> None:
        self._stopped.set()
        self._dials.close()

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        self._dial_later(channel.name)

    def peer_unreachable(self, peer: Atom) -> None:
        self._dial_later(peer)

    def _dial_later(self, peer: Atom) -> None:
        if peer in self._kept:
            self._dials.ensure(peer, REDIAL_S, self._connections.to, peer, CAUSE)
