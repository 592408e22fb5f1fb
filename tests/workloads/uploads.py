"""A batch of uploads, and a server that reads a few at a time. Each function gets the node first."""

import asyncio

from guarantees.program import report
from workloads.program import counted_call


def store_in_turns(node, at_once, pause_s):
    turns = asyncio.Semaphore(at_once)

    async def store(stream):
        async with turns:
            sizes = [len(chunk) async for chunk in stream]
            await asyncio.sleep(pause_s)
        report("stored", sum(sizes))

    node.streams.register_acceptor("files", store)


async def upload_at_once(node, peer, count, size):
    content = bytes(size)

    async def upload():
        with counted_call(node):
            async with asyncio.timeout(200), await node.streams.open("files", peer) as stream:
                await stream.write(content)

    await asyncio.gather(*(upload() for _ in range(count)))
