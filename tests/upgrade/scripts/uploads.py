"""A node that uploads files, and stores those of others, two at a time."""

import asyncio
import zlib
from random import Random

from commands import obey, settings, until

from barrel_p2p import Node

DATA = Random(0).randbytes(10_000_000)
AHEAD = 8_000_000


class Uploads:
    def __init__(self, node):
        self.node = node
        self.turns = asyncio.Semaphore(0)
        self.uploads = []
        self.ahead = 0
        node.streams.register_acceptor("store", self._store)

    async def begin(self, peer, count):
        """Return once each upload is far ahead of its reader."""
        self.uploads = [asyncio.create_task(self._upload(peer)) for _ in range(count)]
        await until(lambda: self.ahead == count, "the uploads are ahead")

    async def ping(self, peer):
        return await self.node.ping(peer, timeout=30)

    async def read(self):
        self.turns.release()
        self.turns.release()

    async def intact(self):
        return sum(await asyncio.gather(*self.uploads))

    async def _upload(self, peer):
        async with await self.node.streams.open("store", peer, timeout=60) as stream:
            await stream.write(DATA[:AHEAD])
            self.ahead += 1
            await stream.write(DATA[AHEAD:])
            await stream.close()
            return int(await stream.read()) == zlib.crc32(DATA)

    async def _store(self, stream):
        async with self.turns:
            await stream.write(b"%d" % zlib.crc32(await stream.read()))


async def main():
    async with Node(**settings()) as node:
        await obey(Uploads(node))


asyncio.run(main())
