"""A stop flushes the messages of its processes, also on a channel that has mostly carried the library's own."""

import asyncio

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
