"""A run of a node gets the broadcasts of its own time, and none from before its start."""

import asyncio

import pytest

from barrel_p2p import receive, spawn
from harness.stories import story


def listener(heard):
    async def listen(node):
        node.gossip.subscribe("orders")
        while True:
            _, (_, order) = await receive()
            heard.append(order)

    return lambda node: spawn(listen, node)


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True])
@story
async def test_an_order_to_restart_comes_once(world, is_killed):
    heard = []
    boss, _ = await world.cluster(2)
    worker = await world.start("worker", listener(heard), contact_nodes=[boss.name])
    for order in range(3):
        await asyncio.sleep(3)
        await boss.run(boss.node.gossip.broadcast, "orders", order)
        await asyncio.sleep(1)
        if is_killed:
            worker.kill()
        await worker.restart()
    assert heard == [0, 1, 2]


@story
async def test_a_run_that_was_away_gets_what_it_has_missed(world):
    heard = []
    boss, _ = await world.cluster(2)
    worker = await world.start("worker", listener(heard))
    await worker.run(worker.node.join, boss.name)
    await worker.run(worker.node.leave)
    await asyncio.sleep(1)
    await boss.run(boss.node.gossip.broadcast, "orders", "meanwhile")
    await asyncio.sleep(1)
    assert not heard
    await worker.run(worker.node.join, boss.name)
    await world.until(lambda: heard == ["meanwhile"])


@story
async def test_a_node_may_broadcast_before_it_has_joined(world):
    heard = []
    boss = await world.start("boss", listener(heard))
    await world.start("worker", lambda node: node.gossip.broadcast("orders", "hello"), contact_nodes=[boss.name])
    await world.until(lambda: heard == ["hello"])


@pytest.mark.slow
@story
async def test_a_newcomer_gets_the_broadcasts_between_its_start_and_its_join(world):
    heard = []
    boss, _ = await world.cluster(2)
    await boss.run(boss.node.gossip.broadcast, "orders", "before")
    await asyncio.sleep(0.2)
    worker = await world.start("worker", listener(heard))
    await asyncio.sleep(0.2)
    await boss.run(boss.node.gossip.broadcast, "orders", "after")
    await asyncio.sleep(1)
    await worker.run(worker.node.join, boss.name)
    await asyncio.sleep(5)
    assert heard == ["after"]
