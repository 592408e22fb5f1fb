"""A stop flushes the messages of its processes, also on a channel that has mostly carried the library's own."""

import asyncio

import pytest

from barrel_p2p import receive, send, spawn
from harness.stories import story


@story
async def test_a_stop_waits_for_the_only_message_to_a_neighbour(world):
    alice, bob = await world.cluster(2)
    message = bytes(300_000)
    received = []

    async def reader():
        received.append(await receive())

    pid = await bob.run(spawn, reader)
    world.link(alice, bob).bandwidth = 200_000
    await alice.run(send, pid, message)
    await alice.stop()
    await asyncio.sleep(5)
    assert received == [message]


@pytest.mark.slow
@story
async def test_a_stop_waits_for_a_burst_of_broadcasts(world):
    alice, bob = await world.cluster(2)
    payloads = [bytes([number]) * 3000 for number in range(100)]
    received = []

    async def reader():
        bob.node.gossip.subscribe("news")
        while True:
            _, (_, payload) = await receive()
            received.append(payload)

    def broadcast_all():
        for payload in payloads:
            alice.node.gossip.broadcast("news", payload)

    await bob.run(spawn, reader)
    world.link(alice, bob).bandwidth = 200_000
    await alice.run(broadcast_all)
    await alice.stop()
    await asyncio.sleep(5)
    assert received == payloads


@pytest.mark.parametrize("condition", ["is busy", "has left"])
@story
async def test_a_stop_waits_for_a_peer_that_only_seems_dead(world, condition):
    alice, bob = await world.cluster(2)
    message = bytes(300_000)
    received = []

    async def reader():
        received.append(await receive())

    pid = await bob.run(spawn, reader)
    if condition == "is busy":
        bob.block(8)
        await asyncio.sleep(6)
    else:
        await bob.run(bob.node.leave)
        await world.until(lambda: bob.name not in alice.node.members())
    world.link(alice, bob).bandwidth = 200_000
    await alice.run(send, pid, message)
    await alice.stop()
    await asyncio.sleep(5)
    assert received == [message]


@pytest.mark.parametrize("dead_for", [8, 15], ids=["its lease ends during the stop", "its lease has ended"])
@story
async def test_a_stop_does_not_wait_for_a_dead_peer(world, dead_for):
    alice, bob, _ = await world.cluster(3)
    await alice.run(send, ("reader", bob.name), "hello")
    bob.power_off()
    await asyncio.sleep(dead_for)
    stop = asyncio.create_task(alice.stop())
    await world.until(lambda: bob.name not in alice.node.members())
    await world.until(stop.done, within=1)


@story
async def test_a_stop_does_not_wait_for_a_neighbour_that_came_after_the_last_broadcast(world):
    alice, _ = await world.cluster(2)
    await alice.run(alice.node.gossip.broadcast, "news", "hello")
    newcomer = await world.start("newcomer", contact_nodes=[alice.name])
    await world.until(lambda: newcomer.node.ready)
    newcomer.block(8)
    await asyncio.wait_for(alice.stop(), 2)
