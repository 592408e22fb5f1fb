"""A broadcast reaches the other nodes, although its sender stops at once."""

import asyncio

import pytest

from barrel_p2p import receive, spawn
from harness.stories import story

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("first", range(5))
@story
async def test_each_node_of_a_shrinking_cluster_is_heard_last(world, first):
    """Each stop tears the tree, so the next sender may have only lazy neighbours."""
    heard = []

    async def listen(node):
        node.gossip.subscribe("news")
        while True:
            _, (_, news) = await receive()
            heard.append(news)

    hosts = await world.cluster(5)
    *leaving, staying = hosts[first:] + hosts[:first]
    await asyncio.sleep(30)
    await staying.run(spawn, listen, staying.node)
    for host in leaving:
        await host.run(host.node.gossip.broadcast, "news", host.name)
        await host.stop()
        await asyncio.sleep(3)
    assert heard == [host.name for host in leaving]
