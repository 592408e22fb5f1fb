"""A program that uses each feature of the core on three nodes without the upper layer, and prints its modules."""

from __future__ import annotations

import asyncio
import sys
from contextlib import AsyncExitStack
from types import SimpleNamespace

import barrel_p2p
from barrel_p2p import AuthError, Stream
from barrel_p2p.metrics import prometheus_text
from barrel_p2p.node.core import UpperLayer

# The second list is empty here. It must be replaced before ``Node`` is imported.
sys.modules["barrel_p2p.node.upper"] = SimpleNamespace(UpperServices=UpperLayer)
Node = barrel_p2p.Node


def new_node(name: str, secret: str = "members-" * 5) -> Node:
    return Node(f"{name}@127.0.0.1", cluster_secret=secret, data_dir=name, discovery_dir="found")


async def shout(stream: Stream) -> None:
    await stream.write((await stream.read()).upper())


async def use_the_core(ann: Node, bob: Node, cat: Node) -> None:
    await bob.join(ann.name)
    await cat.join(ann.name)
    await cat.wait_ready()
    assert ann.name in cat.active_view()
    async for _ in cat.watch_members():
        if cat.members() == [ann.name, bob.name, cat.name]:
            break

    async with new_node("eve", "stranger" * 5) as eve:
        [refusal] = await asyncio.gather(eve.connect(ann.name), return_exceptions=True)
        assert isinstance(refusal, AuthError), refusal

    async with cat.gossip.listen("news") as news:
        bob.gossip.broadcast("news", "hello")
        assert await anext(news) == "hello"

    async with bob.process() as pid:
        bob.registry.register("desk")
        async for services in cat.registry.watch("desk"):
            if services:
                break
        async with cat.process():
            barrel_p2p.send(services[0].pid, "ring")
        assert (services[0].pid, await barrel_p2p.receive()) == (pid, "ring")

    prices = await ann.maps.aopen("prices", persist=True)
    prices["apple"] = 3
    assert (await cat.maps.aopen("prices"))["apple"] == 3

    bob.streams.register_acceptor("shout", shout)
    async with await cat.streams.open("shout", bob.name) as stream:
        await stream.write(b"hello")
        await stream.close()
        assert await stream.read() == b"HELLO"

    assert bob.name in cat.statistics().peers
    assert "barrel_p2p_" in prometheus_text(cat)


async def main() -> None:
    async with AsyncExitStack() as stack:
        await use_the_core(*[await stack.enter_async_context(new_node(name)) for name in ("ann", "bob", "cat")])
    print(*sys.modules)


if __name__ == "__main__":
    asyncio.run(main())
