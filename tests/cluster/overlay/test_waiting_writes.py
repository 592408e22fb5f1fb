"""Writes that wait for further writes leave before anything else, on the fast path too, and before a channel ends."""

import asyncio

import pytest

from barrel_p2p import GenServer, call, receive, self_pid, send, spawn
from harness.waiting import until

pytestmark = pytest.mark.usefixtures("carrier")

BURST = 5


def register_burst(node, round):
    """Return the last name, which waits."""
    for number in range(BURST):
        node.registry.register((round, number), self_pid())
    return (round, BURST - 1)


class Reader(GenServer):
    async def init(self, node):
        self.registry = node.registry
        self.found = []

    async def handle_info(self, name):
        self.found.append(bool(self.registry.lookup(name)))

    async def handle_call(self, name, from_):
        return [*self.found, bool(self.registry.lookup(name))]


class Writer(GenServer):
    async def init(self, node):
        self.own_node = node

    async def handle_call(self, round, from_):
        return register_burst(self.own_node, round)


@pytest.mark.slow
async def test_a_name_arrives_before_a_message_a_call_or_a_reply_that_mentions_it(cluster):
    alice, bob = await cluster.neighbours("alice", "bob")
    reader = await Reader.start(bob, node=bob)
    writer = await Writer.start(alice, node=alice)

    async def mention(results):
        for round in range(0, 40, 2):
            send(reader, register_burst(alice, round))
            results += await call(reader, register_burst(alice, round + 1))
        results.append("done")

    results = []
    spawn(mention, results, node=alice)
    await until(lambda: "done" in results)
    assert all(results)
    for round in range(40, 60):
        assert bob.registry.lookup(await call(writer, round, node=bob))


@pytest.mark.smoke("gossip")
@pytest.mark.parametrize("end", ["disconnect", "leave", "stop"])
async def test_broadcasts_that_wait_survive_the_end_of_their_channel(cluster, end):
    alice, bob = await cluster.neighbours("alice", "bob")
    arrived = []

    async def listen():
        bob.gossip.subscribe("news")
        arrived.append("listening")
        while True:
            arrived.append((await receive())[1][1])

    spawn(listen, node=bob)
    await until(lambda: arrived)
    await alice.ping(bob.name)
    for number in range(BURST):
        alice.gossip.broadcast("news", number)
        await asyncio.sleep(0)
    if end == "disconnect":
        alice.disconnect(bob.name)
    await (alice.leave() if end == "leave" else alice.stop())
    await until(lambda: len(arrived) > BURST)
    assert arrived == ["listening", *range(BURST)]
