"""The carrier of a simulated node. It has neither sockets nor keys, and each host listens on another port.

A node knows the ports of its contacts, of the nodes outside its cluster, and of unknown nodes that its program joins,
as if they were in a discovery directory. It finds all others as a real node does, by the addresses that they state.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any, Final

from barrel_p2p.distribution.connect.carrier import Carrier
from barrel_p2p.distribution.connect.establish import Accepting, Dialing, HandshakeOwner, MakeChannel, Yielded
from barrel_p2p.distribution.connect.handshake import Framing
from barrel_p2p.distribution.flags import Flags
from barrel_p2p.errors import AuthError, NotConnected
from barrel_p2p.net.connection import STOPPING
from barrel_p2p.net.discovery.locator import Locator
from barrel_p2p.net.discovery.lookup import DEFAULT_PORT, Found, Source
from barrel_p2p.net.inbox import Scheduler
from barrel_p2p.options import Address, Way
from barrel_p2p.term.node_name import host_of
from barrel_p2p.term.types import Atom
from barrel_p2p.testing.world.connection import SimulatedConnection, SteadyScheduler
from barrel_p2p.testing.world.links import Link, Links, Port

SETUP_ROUND_TRIPS: Final = 2  # for TLS and the key exchange, which come before the distribution handshake
RETRY_S: Final = 1.0  # until the first packet of a dial is sent again


class _Accepting(Accepting):
    def give_way(self) -> None:
        """Close the connection, as over QUIC."""
        self._end(Yielded("this node's own connection to the peer goes on"))


class SimulatedCarrier(Carrier):
    _dialing = Dialing
    _accepting = _Accepting

    def __init__(self, links: Links, rng: Random, wall_ms: Callable[[], int], *args: Any) -> None:
        super().__init__(*args)
        self._links = links
        self._rng = rng
        self._wall_ms = wall_ms
        self._wanted: set[Atom] = set()  # as long as the node runs
        self._port = links.ports[self._name]
        self._scheduler = SteadyScheduler(asyncio.get_running_loop())
        self.locator = Locator(replace(self._options, peers={}), {}, _resolve)

    @property
    def scheduler(self) -> Scheduler:
        return self._scheduler

    async def prepare(self) -> int:
        return self._rng.randrange(4, 1 << 32)

    async def start(self, creation: int, owner: HandshakeOwner, make_channel: MakeChannel) -> Address:
        self._settings = self._make_settings(creation, owner, make_channel, Framing.RAW, Flags(0))
        self._port.listener = self
        self._port.number = self._options.listen_port or self._port.free_number
        self._port.contacts = self._options.contact_nodes
        return host_of(self._name), self._port.number

    def record_wanted(self, name: Atom) -> None:
        self._wanted.add(name)

    def source_towards(self, ip: str) -> None:
        """A simulated host has no address but that in its name."""

    async def close(self) -> None:
        for connection in self._leave():
            connection.close(0, STOPPING)

    def vanish(self) -> None:
        """The process has ended, so nobody tells the peers."""
        for connection in self._leave():
            connection.vanish()

    def _leave(self) -> list[SimulatedConnection]:
        if self._port.listener is not self:
            return []
        self._port.listener = None
        return [connection for connection in self._port.watchers if isinstance(connection, SimulatedConnection)]

    async def _lookup(self, name: Atom) -> Found:
        return await self.locator.lookup(name, self._discover)

    async def _discover(self, name: Atom) -> Found:
        port = self._links.ports.get(name)
        if port is not None and self._is_listed(port):
            return Found([(host_of(name), port.number)], Source.RECORD)
        return Found([(host_of(name), self._options.listen_port or DEFAULT_PORT)], Source.GUESS)

    def _is_listed(self, port: Port) -> bool:
        name = Atom(port.name)
        if name in self._options.contact_nodes or name in self._options.peers:
            return True
        lease = self.locator.cluster.lease_of(name)
        if lease.is_alive:
            return False
        if name in self._wanted and port.listener is not None:
            return True
        return not (lease.stated or self._links.share_contacts(self._port, port))

    async def _connect_to(self, name: Atom, address: Address, way: Way) -> SimulatedConnection:
        timeout = self._options.setup_timeout_ms / 1000
        try:
            async with asyncio.timeout(timeout):
                while True:
                    if (connection := await self._try(name, address[1])) is not None:
                        connection.address = address
                        return connection
                    await asyncio.sleep(RETRY_S)
        except TimeoutError:
            raise NotConnected(f"no answer from {name} within {timeout:g} s", "no_answer") from None

    async def _try(self, name: Atom, number: int) -> SimulatedConnection | None:
        """Return None if nobody answers."""
        port = self._links.ports.get(name)
        if port is None:
            return None
        if port.number != number:
            port = next((other for other in port.machine.ports if other.number == number), port)
        there, back = self._links.between(self._port, port), self._links.between(port, self._port)
        await asyncio.sleep(SETUP_ROUND_TRIPS * (there.latency_ms + back.latency_ms + self._links.delay_ms()) / 1000)
        if not there.works or not back.works or (port.frozen and port.number == number):
            return None
        peer: SimulatedCarrier | None = port.listener
        if peer is None or port.number != number or self._port.listener is not self:
            raise NotConnected(f"{name}: nobody listens on that port", "unreachable")
        if (share := self._links.settings.connect_failure) and self._links.rng.random() < share:
            raise NotConnected(f"no answer from {name}", "no_answer")
        window_ms = min(self._options.auth_timestamp_window_ms, peer._options.auth_timestamp_window_ms)
        if abs(self._wall_ms() - peer._wall_ms()) > 2 * window_ms:
            raise AuthError("clock_skew", f"the clock of {name} differs too much from ours", name)
        near: SimulatedConnection = self._end(there, is_dialer=True)
        far = peer._end(back, is_dialer=False)
        near.other, far.other = far, near
        peer.scheduler.loop.call_soon(peer._accept, far)
        return near

    def _end(self, link: Link, *, is_dialer: bool) -> SimulatedConnection:
        return SimulatedConnection(self._links, link, self._scheduler, self._options, is_dialer=is_dialer)


async def _resolve(host: str) -> list[str]:
    return [host]
