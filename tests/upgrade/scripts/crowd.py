"""A node that opens as many streams as it may, and reads from an exposed server."""

import asyncio
import socket
import struct
from contextlib import suppress

from commands import obey, settings

from barrel_p2p import Node, StreamReset


async def echo(stream):
    async for piece in stream:
        await stream.write(piece)


def cut_short(reader, writer):
    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.write(b"first half")
    writer.close()


class Crowd:
    def __init__(self, node):
        self.node = node
        node.streams.register_acceptor("echo", echo)

    async def count(self, peer):
        """The number of streams that open."""
        await self.node.connect(peer)
        streams = []
        with suppress(TimeoutError):
            while True:
                streams.append(await self.node.streams.open("echo", peer, timeout=0.5))
        for stream in streams:
            await stream.close()
            await stream.read()
        return len(streams)

    async def expose(self):
        self.server = await asyncio.start_server(cut_short, "127.0.0.1", 0)
        self.node.streams.expose("cut", self.server.sockets[0].getsockname()[1], to=["*@*"])

    async def is_cut(self, peer):
        try:
            await (await self.node.streams.open("cut", peer)).read()
        except StreamReset:
            return True
        return False

    async def echo_through_a_port(self, peer, text):
        async with self.node.streams.forward("echo", peer) as port:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(text.encode())
            writer.write_eof()
            answer = await reader.read()
            writer.close()
        return answer.decode()


async def main():
    async with Node(**settings()) as node:
        await obey(Crowd(node))


asyncio.run(main())
