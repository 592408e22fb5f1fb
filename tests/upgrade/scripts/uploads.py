"""A node that uploads files, and stores those of others, two at a time."""

import asyncio
import zlib
from random import Random

from commands import obey, settings, until

from barrel_p2p import Node

DATA = Random(0).randbytes(10_000_000)
FIRST_PART = 200_000  # It needs no loan, but makes the receiver offer one.


class Uploads:
    def __init__(self, node):
        self.node = node
        self.turns = asyncio.Semaphore(0)
        self.uploads = []
        self.begun = 0
        node.streams.register_acceptor("store", self._store)

    async def begin(self, peer, count):
        """Return once each upload is under way. Nobody reads it yet."""
        self.uploads = [asyncio.create_task(self._upload(peer)) for _ in range(count)]
        await until(lambda: self.begun == count, "the uploads have begun")

    async def ping(self, peer):
        return await self.node.ping(peer, timeout=30)

    async def read(self):
        self.turns.release()
        self.turns.release()

    async def intact(self):
        return sum(await asyncio.gather(*self.uploads))

    async def _upload(self, peer):
        async with await self.node.streams.open("store", peer, timeout=60) as stream:
            await stream.write(DATA[:FIRST_PART])
            self.begun += 1
            await stream.write(DATA[FIRST_PART:])
            await stream.close()
            lines = [await stream.readline(), await stream.readline(limit=20), await stream.readline()]
            return lines == [b"stored\n", b"%d" % zlib.crc32(DATA), b""]

    async def _store(self, stream):
        async with self.turns:
            await stream.write(b"stored\n%d" % zlib.crc32(await stream.read()))


async def main():
    async with Node(**settings()) as node:
        await obey(Uploads(node))


asyncio.run(main())
