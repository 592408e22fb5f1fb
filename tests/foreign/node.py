"""``ForeignNode``: dials and listens as a node that runs the Erlang library."""

from __future__ import annotations

import asyncio
import itertools
from types import TracebackType
from typing import Any, Self

from aioquic.asyncio.server import QuicServer
from aioquic.quic.connection import QuicConnection
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from barrel_p2p.term.types import Atom, Pid, Reference

from .auth import Exchange, OtherVersion
from .behaviour import Behaviour
from .handshake import Handshake
from .library import Library
from .link import Link
from .stack import certificate, configuration, der
from .wire import Wire

Address = tuple[str, int]


class ForeignNode:
    """A foreign node. The constructor takes the keywords of ``Behaviour``.

    Attributes:
        behaviour: The differences from a healthy Erlang node.
        failures: The errors of connections that it accepted.
        refused_versions: The version of each HELLO that it has refused.
        library: Its processes of the Erlang library.
    """

    def __init__(self, name: str, *, cookie: str, key: Ed25519PrivateKey | None = None, **behaviour: Any) -> None:
        self.name = Atom(name)
        self.cookie = cookie
        self.key = key or Ed25519PrivateKey.generate()
        self.behaviour = Behaviour(**behaviour)
        self.links: list[Link] = []
        self.failures: list[Exception] = []
        self.refused_versions: list[int] = []
        self.address: Address | None = None
        self._numbers = itertools.count(100)
        self._transports: list[asyncio.BaseTransport] = []
        self._accepted: asyncio.Queue[Link | Exception] = asyncio.Queue()
        self._wires: list[Wire] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self.library = Library(self)

    # --- connecting ---------------------------------------------------------------------------------------------------

    async def dial(self, peer: str, address: Address) -> Link:
        """Connect to a node.

        Raises:
            ForeignError: the node refused, or did what an Erlang dialer can't stand.
            ConnectionError: the QUIC handshake failed.
            TimeoutError: the node fell silent.
        """
        wire = await self.connect(address)
        seen = wire._quic.tls._peer_certificate
        assert seen is not None
        exchange = Exchange(wire, self.name, self.key, der(seen), self.behaviour)
        await exchange.as_dialer()
        return await self._hand_shake(wire, exchange, dialer=True)

    async def connect(self, address: Address) -> Wire:
        """A bare QUIC connection, for a test that writes its own messages."""
        wire = await self._open(configuration(client=True, alpns=self.behaviour.alpns), address)
        await wire.up(self.behaviour.timeout)
        return wire

    async def _open(self, config: Any, address: Address) -> Wire:
        loop = asyncio.get_running_loop()
        transport, wire = await loop.create_datagram_endpoint(
            lambda: Wire(QuicConnection(configuration=config)), local_addr=(address[0], 0)
        )
        self._transports.append(transport)
        self._wires.append(wire)
        wire.connect(address)
        return wire

    async def listen(self, host: str = "127.0.0.1", port: int = 0) -> Address:
        """Accept connections from now on. ``accepted`` returns them."""
        config = configuration(client=False, alpns=self.behaviour.alpns, stolen=self.behaviour.stolen_certificate)
        tickets: dict[bytes, Any] = {}

        def protocol(quic: QuicConnection, stream_handler: Any = None) -> Wire:
            wire = Wire(quic, stream_handler, loses_early_data=self.behaviour.is_current)
            self._wires.append(wire)
            task = asyncio.get_running_loop().create_task(self._accept(wire))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
            return wire

        def server() -> QuicServer:
            return QuicServer(
                configuration=config,
                create_protocol=protocol,
                # an Erlang node offers tickets with early data; dialers that use them meet its resumption bug
                session_ticket_handler=lambda ticket: tickets.__setitem__(ticket.ticket, ticket),
                session_ticket_fetcher=lambda label: None,
            )

        loop = asyncio.get_running_loop()
        transport, _ = await loop.create_datagram_endpoint(server, local_addr=(host, port))
        self._transports.append(transport)
        bound = transport.get_extra_info("sockname")
        self.address = (bound[0], bound[1])
        return self.address

    async def accepted(self, timeout: float = 10.0) -> Link:
        """The next connection. Raises the error of an attempt that failed."""
        async with asyncio.timeout(timeout):
            result = await self._accepted.get()
        if isinstance(result, Exception):
            raise result
        return result

    async def _accept(self, wire: Wire) -> None:
        try:
            await wire.up(self.behaviour.timeout)
            exchange = Exchange(wire, self.name, self.key, der(certificate()[0]), self.behaviour)
            await exchange.as_acceptor()
            self._accepted.put_nowait(await self._hand_shake(wire, exchange, dialer=False))
        except OtherVersion as refusal:
            self.refused_versions.append(refusal.version)
            wire.close_app()
        except Exception as error:  # accepted() raises it; an Erlang node leaves the connection open
            self.failures.append(error)
            self._accepted.put_nowait(error)

    async def _hand_shake(self, wire: Wire, exchange: Exchange, *, dialer: bool) -> Link:
        handshake = Handshake(wire, self.name, self.cookie, self.behaviour)
        if self.behaviour.stop_after not in ("hello", "auth"):
            await (handshake.as_dialer() if dialer else handshake.as_acceptor())
        link = Link(wire, handshake, exchange.peer_key, self.behaviour, self.library, dialer=dialer)
        self.links.append(link)
        self.library.linked(link)
        return link

    # --- its processes ------------------------------------------------------------------------------------------------

    def pid(self) -> Pid:
        """A new pid of this node."""
        return Pid(self.name, next(self._numbers), 0, self.behaviour.creation)

    def ref(self) -> Reference:
        """A new reference of this node."""
        return Reference(self.name, self.behaviour.creation, (next(self._numbers), 7, 11))

    # --- the latest link, for tests with one --------------------------------------------------------------------------

    def send(self, control: tuple[Any, ...], message: Any = ...) -> int:
        return self.links[-1].send(control) if message is ... else self.links[-1].send(control, message)

    async def recv_message(self, timeout: float = 5.0) -> tuple[tuple[Any, ...], Any]:
        return await self.links[-1].recv_message(timeout)

    # --- life ---------------------------------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.kill()

    async def kill(self) -> None:
        """Close the sockets at once and send nothing, as after ``kill -9``."""
        self.library.stop()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for link in self.links:
            await link.aclose()
        for wire in self._wires:
            wire.vanish()
        for transport in self._transports:
            transport.close()
