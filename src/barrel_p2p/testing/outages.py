"""Kills real nodes and cuts them off from each other, within one OS process and without privileges.

Both faults act on the sockets, so the peers run the same code as in a real outage. A killed node loses its sockets
before it can send its stop notice. In a partition, a socket filter of the kernel (socket(7)) drops the packets of the
other side. A new connection would come from a port that no filter knows, so dials to the other side are held back.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Collection, Iterable, Iterator
from typing import Any

from barrel_p2p.distribution.connect.carrier import Carrier
from barrel_p2p.distribution.connect.carrier_quic import QuicCarrier
from barrel_p2p.distribution.connect.carrier_tcp import TcpCarrier
from barrel_p2p.entities.service import EntitiesService
from barrel_p2p.errors import NotConnected, NotSupported
from barrel_p2p.node.environment import LocalEnvironment
from barrel_p2p.node.node import Node
from barrel_p2p.options import Address, Options, Way
from barrel_p2p.process.current import caller_in
from barrel_p2p.process.reasons import KILLED
from barrel_p2p.pubsub.service import PubSubService
from barrel_p2p.support.platform.socket_faults import HAS_FILTERS, drop_from, mute
from barrel_p2p.term.types import Atom
from barrel_p2p.testing.calendar import SkippingCalendar


class Outages(LocalEnvironment):
    """The environment of all nodes of one ``LocalCluster``."""

    def __init__(self) -> None:
        self._carriers: dict[Atom, _Breakable] = {}  # of the latest run of each node
        self._cuts: set[frozenset[Atom]] = set()
        self.healed = asyncio.Event()
        self._calendar: SkippingCalendar | None = None
        self.has_broken = False  # a node or a link
        self.first_voters: set[Atom] = set()  # A node's second start ends its entry.

    def calendar(self) -> SkippingCalendar:
        self._calendar = self._calendar or SkippingCalendar(asyncio.get_running_loop())
        return self._calendar

    def is_first_voter(self, name: Atom) -> bool:
        return name in self.first_voters

    def carrier(self, name: Atom, options: Options, *args: Any) -> Carrier:
        if name in self._carriers:
            self.first_voters.discard(name)
        carrier = (_Tcp if options.over_tcp else _Quic)(name, options, *args)
        carrier.outages = self
        self._carriers[name] = carrier
        return carrier

    async def kill(self, node: Node) -> None:
        """End a node. Nothing that it does from now on reaches a peer, and no server gets to ``terminate``."""
        self.has_broken = True
        await self.sever(node)
        await node._end()

    async def sever(self, node: Node) -> None:
        """Take the processes and the sockets of a node away, so that its stop has nothing to wait for."""
        kernel = node._kernel
        runtime = kernel.runtime
        assert isinstance(kernel.carrier, _Breakable)
        node._serves = False  # so the stop doesn't drain
        if (caller := caller_in(runtime)) is not None:
            caller.links = None  # the test goes on
        for host in node._service(EntitiesService).hosts.values():
            host.health.stop()  # a dead node reports no crashes
        if (sender := node._service(PubSubService)._sender) is not None:
            sender.stop()  # and waits for no acknowledgements
        for process in list(runtime.processes.values()):
            if process.coro is not None and process is not caller:
                runtime.terminate(process, KILLED, hard=True)
        await kernel.carrier.vanish()
        await kernel.connections.close()  # else services would wait for answers to their last words

    def cut(self, some: Iterable[Atom], others: Collection[Atom]) -> None:
        if not HAS_FILTERS:
            raise NotSupported("a partition needs the socket filters of Linux")
        if any(isinstance(carrier, _Tcp) for carrier in self._carriers.values()):
            _check_tcp_filters()
        self._cuts.update(frozenset((one, other)) for one in some for other in others)
        self.has_broken = True
        self.healed.clear()
        self.set_filters()

    def heal(self) -> None:
        if self._cuts:
            self._cuts.clear()
            self.healed.set()
            self.set_filters()

    def is_cut(self, one: Atom, other: Atom) -> bool:
        return frozenset((one, other)) in self._cuts

    def set_filters(self) -> None:
        ports = {name: [one.getsockname()[1] for one in each.sockets()] for name, each in self._carriers.items()}
        for name, carrier in self._carriers.items():
            unheard = {port for peer in ports if self.is_cut(name, peer) for port in ports[peer]}
            for one in carrier.sockets():
                drop_from(unheard, one)


class _Breakable(Carrier):
    outages: Outages
    _vanished = False

    def sockets(self) -> Iterator[socket.socket]:
        """The open UDP and TCP sockets. Each is lent until the next one is asked for."""
        for descriptor in self._transport.descriptors() if self._transport is not None else ():
            try:
                one = socket.socket(fileno=descriptor)
            except OSError:  # no socket
                continue
            try:
                if one.family in (socket.AF_INET, socket.AF_INET6):
                    yield one
            finally:
                one.detach()

    async def vanish(self) -> None:
        """Close the sockets as the operating system does for a dead process."""
        self._vanished = True
        if self._transport is not None:
            await self._transport.close()

    async def _wait_for_path(self, peer: Atom) -> None:
        seconds = self._options.setup_timeout_ms / 1000
        try:
            async with asyncio.timeout(seconds):
                while self.outages.is_cut(self._name, peer):
                    await self.outages.healed.wait()
        except TimeoutError:
            raise NotConnected(f"no answer from {peer} within {seconds:g} s: a partition", "no_answer") from None
        if self._vanished:
            raise NotConnected(f"{self._name} was killed", "no_answer")


class _Quic(_Breakable, QuicCarrier):
    async def vanish(self) -> None:
        # A dead process leaves its entry in the discovery directory. ``close`` removes only one with this address.
        self._published = ("", 0)
        for one in self.sockets():
            mute(one)  # else the connections would tell the peers that they close
        await super().vanish()

    async def _connect_to(self, name: Atom, address: Address, way: Way) -> Any:
        await self._wait_for_path(name)
        return await super()._connect_to(name, address, way)


class _Tcp(_Breakable, TcpCarrier):
    async def _connect_to(self, name: Atom, address: Address, way: Way) -> Any:
        await self._wait_for_path(name)
        connection = await super()._connect_to(name, address, way)
        if self.outages.is_cut(self._name, name):  # since the dial began, when the transport had no socket to show
            self.outages.set_filters()
        return connection


def _check_tcp_filters() -> None:
    with socket.socket() as probe:
        try:
            drop_from((), probe)
        except PermissionError:
            raise NotSupported(
                "a partition over TCP needs a socket filter, which this kernel allows only with CAP_NET_ADMIN. "
                "Run the test as root, or with the default proto_dist"
            ) from None
