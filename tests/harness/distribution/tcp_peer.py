"""A peer over TCP whose bytes the test chooses: our handshake machines on a bare socket, then raw frames.

``Peer`` dials a node. A node dials a ``Listener``, which runs its script for each connection.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Self

from barrel_p2p import Atom, Node
from barrel_p2p.distribution.announcement import OURS, Announcement
from barrel_p2p.distribution.connect.handshake import Connected, Framing, HandshakeConfig, HandshakeDialer
from barrel_p2p.distribution.flags import DEFAULT, Flags
from barrel_p2p.net.byte_machine import Failed
from barrel_p2p.term.codec import Codec
from harness.erlang.nodes import COOKIE, Epmd
from harness.tcp_server import serving

NAME = Atom("stranger@127.0.0.1")


def tcp_node(epmd: Epmd, directory: Path, name: str = "py@127.0.0.1", **options: Any) -> Node:
    """A node over TCP that is not started yet."""
    options = {
        "proto_dist": "inet_tcp",
        "cookie": COOKIE,
        "epmd_port": epmd.port,
        "data_dir": directory / name,
        **options,
    }
    return Node(name, **options)


FEATURES = frozenset(
    f"barrel_p2p_{name}" for name in ("channels", "groups", "keys", "leases", "news", "paths", "reminders", "votes")
)


def config(cookie: str, name: Atom = NAME, flags: Flags = DEFAULT | Flags.DIST_HDR_ATOM_CACHE) -> HandshakeConfig:
    told = Announcement("a peer of the tests", 1, OURS.newest, FEATURES) if Flags.PYTHON in flags else None
    return HandshakeConfig(name, cookie, creation=5, flags=flags, framing=Framing.LENGTH16, announcement=told)


def framed(message: bytes) -> bytes:
    """One message of the handshake."""
    return len(message).to_bytes(2, "big") + message


class Peer:
    """A connection to ``node`` whose bytes the test writes."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    @classmethod
    async def connect(cls, node: Node, source: str = "127.0.0.1") -> Peer:
        return cls(*await asyncio.open_connection(*node.listen_address, local_addr=(source, 0)))

    async def shake(self, node: Node, config: HandshakeConfig) -> Connected | Failed:
        """Go through the handshake as dialer. An early end of the connection is ``Failed``, too."""
        loop = asyncio.get_running_loop()
        machine = HandshakeDialer(config, peer=node.name, challenge=b"abcd", now=loop.time())
        while True:
            for message in machine.data_to_send():
                self.writer.write(message)
            event = machine.next_event()
            if isinstance(event, Connected | Failed):
                return event
            data = await self.read()
            if data:
                machine.receive_data(data, now=loop.time())
            else:
                machine.connection_lost()

    def tell(self, message: bytes) -> None:
        """Write one message of the handshake."""
        self.writer.write(framed(message))

    async def told(self) -> bytes:
        """Read one message of the handshake."""
        return await self.reader.readexactly(int.from_bytes(await self.reader.readexactly(2), "big"))

    def frame(self, payload: bytes) -> None:
        self.writer.write(len(payload).to_bytes(4, "big") + payload)

    def message(self, control: Any, message: Any) -> None:
        codec = Codec()
        self.frame(b"\x83D\0" + codec.encode(control)[1:] + codec.encode(message)[1:])

    async def read(self) -> bytes:
        try:
            return await self.reader.read(1 << 16)
        except ConnectionResetError:
            return b""

    async def ended(self, timeout: float = 5.0) -> bytes:
        """Wait until the node closes the connection. Returns the bytes that came before."""
        got = bytearray()
        async with asyncio.timeout(timeout):
            while data := await self.read():
                got += data
        return bytes(got)

    def close(self) -> None:
        self.writer.close()


class Listener:
    """Listens on loopback. ``script`` gets every connection as a ``Peer``, which closes when the node closes it."""

    def __init__(self, script: Callable[[Peer], Awaitable[None]]) -> None:
        self._script = script

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        peer = Peer(reader, writer)
        with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            await self._script(peer)
            while await peer.read():
                pass

    async def __aenter__(self) -> Self:
        self._server = serving(self._serve)
        self.address = await self._server.__aenter__()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._server.__aexit__(*error)
