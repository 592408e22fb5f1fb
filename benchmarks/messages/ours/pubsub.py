"""One of three of our nodes that share a topic. ``topic.py`` has the commands, and this program has one more.

publisher|subscriber|listener NAME PORT PUBLISHER PUBLISHER_PORT DATA_DIR COOKIE

flood MILLISECONDS BYTES -> result SEND_HARD_LIMIT   publishes twice that limit, or for so long
"""

from __future__ import annotations

import asyncio
import contextlib
import sys

from barrel_p2p import Node, receive, spawn_link
from benchmarks.messages.topic import TOPIC, Client
from benchmarks.support import event_loop


class Ours(Client):
    def __init__(self, node: Node) -> None:
        super().__init__()
        self._node = node

    async def send(self, payload: bytes, count: int) -> None:
        publish = self._node.pubsub.publish
        for _ in range(count):
            await publish(TOPIC, payload)

    async def listen(self, subscribed: asyncio.Event) -> None:
        async with self._node.pubsub.listen(TOPIC) as messages:
            subscribed.set()
            async for _ in messages:
                self.take()

    async def subscribe(self, subscribed: asyncio.Event) -> None:
        self._node.pubsub.subscribe(TOPIC)
        subscribed.set()
        while True:
            await receive()
            self.take()

    async def flood(self, milliseconds: int, size: int) -> list[float]:
        limit = self._node.options.send_hard_limit
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(milliseconds / 1000):
                await self.publish(2 * limit // size, size, 10)
        return [limit]


async def main(role: str, name: str, port: str, publisher: str, its_port: str, data_dir: str, cookie: str) -> None:
    peers = {publisher: (publisher.partition("@")[2], int(its_port))} if role != "publisher" else {}
    node = Node(name, listen_port=int(port), peers=peers, data_dir=data_dir, cookie=cookie, discovery_dir=None)
    async with node:
        client = Ours(node)
        if role != "publisher":
            await node.join(publisher)
            read = client.listen if role == "listener" else client.subscribe
            spawn_link(read, subscribed := asyncio.Event())
            await subscribed.wait()
        await client.obey()


if __name__ == "__main__":
    event_loop.run(main(*sys.argv[1:]))
