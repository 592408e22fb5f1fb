"""The writes of a busy node leave together. Other nodes notice nothing but the lower cost."""

import asyncio
from random import Random

import pytest

from barrel_p2p import Atom, exit, receive, send, spawn
from barrel_p2p.overlay.pacer import BURST
from harness.internals import kernel_of
from harness.pubsub import tap
from harness.stories import story

GOSSIP = b"gossip"
WRITES = 200


async def with_maps(world, size=2):
    hosts = await world.cluster(size)
    for host in hosts:
        await host.run(lambda node: [node.maps.open(name) for name in "ab"], host.node)
    await asyncio.sleep(5)
    return hosts


async def put(node, number):
    node.maps.open("a")[node.name, number] = number


async def register(node, number):
    node.registry.register((node.name, number), spawn(receive))


async def join(node, number):
    node.groups.join(number, spawn(receive))


async def write_busily(node, write, count=WRITES):
    for number in range(count):
        await write(node, number)
        await asyncio.sleep(0)


class Writer:
    """Each method makes one change, and returns the event that a subscriber must get."""

    def __init__(self, node, reader, rng):
        self.node = node
        self.reader = reader
        self.rng = rng
        self.services = {}

    def put(self, number):
        name, key = self.rng.choice("aab"), self.rng.randrange(8)
        self.node.maps.open(name)[key] = number
        return ("barrel_p2p_map", name, ("put", key, number))

    def service(self, number):
        name = self.rng.choice([0, 1, 2, 3, 4.0, 4, "five", Atom("five")])
        pid = self.services.pop(repr(name), None)
        if pid is None:
            pid = self.services[repr(name)] = spawn(receive)
            self.node.registry.register(name, pid)
            return ("barrel_p2p_service_event", ("service_registered", name, self.node.name))
        reason = self.rng.choice([None, Atom("crash"), Atom("bug")])
        if reason is None:
            self.node.registry.unregister(name)
            return ("barrel_p2p_service_event", ("service_unregistered", name, self.node.name))
        exit(pid, reason)
        return ("barrel_p2p_service_event", ("service_down", name, self.node.name, reason))

    def broadcast(self, number):
        self.node.gossip.broadcast("news", number)
        return ("plumtree_broadcast", ("news", number))

    def mention(self, number):
        send(self.reader, number)
        return number

    async def run(self, steps):
        expected = []
        change = self.put
        for number in range(steps):
            if self.rng.random() < 0.3:
                change = self.rng.choice([self.put, self.put, self.service, self.service, self.broadcast, self.mention])
            expected.append(change(number))
            for _ in range(3):  # A process takes some turns to die.
                await asyncio.sleep(0)
            if self.rng.random() < 0.02:
                await asyncio.sleep(0.003)
        return expected


async def listen(node, events):
    node.maps.open("a").subscribe()
    node.maps.open("b").subscribe()
    node.registry.subscribe()
    node.gossip.subscribe("news")
    while True:
        events.append(await receive())


@pytest.mark.slow
@story
async def test_a_neighbour_gets_each_write_and_message_in_order(world):
    alice, bob = await with_maps(world)
    events = []
    reader = await bob.run(spawn, listen, bob.node, events)
    await asyncio.sleep(1)
    sent = tap(world, GOSSIP)
    expected = await alice.run(Writer(alice.node, reader, Random(world.seed)).run, 1500)
    await asyncio.sleep(1)
    assert events == expected
    assert len(sent) < 0.7 * len(expected), "some writes were joined"


@story
async def test_writes_of_one_turn_to_two_maps_keep_their_order(world):
    alice, bob = await with_maps(world)
    events = []
    await bob.run(spawn, listen, bob.node, events)
    await asyncio.sleep(1)

    async def put_into_both(node, number):
        for name in "ab":
            node.maps.open(name)[number] = number

    await alice.run(write_busily, alice.node, put_into_both, 10)
    await asyncio.sleep(1)
    assert [name for _, name, _ in events] == list("ab" * 10)


@pytest.mark.slow
@pytest.mark.parametrize("write", [put, register, join])
@story
async def test_nodes_that_all_write_busily_make_few_broadcasts(world, write):
    hosts = await with_maps(world, 3)
    sent = tap(world, GOSSIP)
    await asyncio.gather(*(host.run(write_busily, host.node, write) for host in hosts))
    await asyncio.sleep(1)
    assert 0 < len(sent) < WRITES / 10 * 3 * 4  # Each has four messages at most.


@pytest.mark.slow
@pytest.mark.parametrize("write", [put, register, join])
@story
async def test_a_write_after_a_pause_leaves_at_once(world, write):
    alice, bob = await with_maps(world)

    async def messages_after_one_turn(number):
        channel = kernel_of(alice.node).channel(bob.name)
        before = channel.sent_messages
        await write(alice.node, number)
        await asyncio.sleep(0)
        return channel.sent_messages - before

    await alice.run(write_busily, alice.node, write)
    for number in range(WRITES, WRITES + 2 * BURST):
        await asyncio.sleep(0.003)
        assert await alice.run(messages_after_one_turn, number) == 1


@pytest.mark.parametrize("write", [register, join])
@story
async def test_a_few_writes_in_a_row_leave_before_the_program_blocks(world, write):
    alice, bob = await with_maps(world)
    channel = kernel_of(alice.node).channel(bob.name)

    async def messages_without_a_turn():
        before = channel.sent_messages
        for number in range(2 * BURST):
            await write(alice.node, number)
        return channel.sent_messages - before

    assert await alice.run(messages_without_a_turn) == BURST


@story
async def test_a_busy_writer_keeps_batching_although_it_often_waits_for_a_cpu(world):
    alice, _ = await with_maps(world)
    sent = tap(world, GOSSIP)

    async def put_or_stall(node, number):
        await put(node, number)
        if number % 40 == 39:
            alice.block(0.02)

    await alice.run(write_busily, alice.node, put_or_stall)
    await asyncio.sleep(1)
    assert len(sent) <= BURST + 2 * WRITES // 40


@story
async def test_a_writer_that_never_pauses_holds_nothing_back_for_long(world):
    alice, _ = await with_maps(world)

    def sent():
        return alice.node.statistics().metrics["barrel_p2p.plumtree.gossip.sent"].value

    def broadcast_without_await():
        before = sent()
        for _ in range(100):
            alice.node.gossip.broadcast("news", bytes(10_000))
        return sent() - before

    assert await alice.run(broadcast_without_await) > 90


@story
async def test_a_subscriber_cannot_change_a_broadcast_that_waits(world):
    alice, bob = await with_maps(world)
    events = []
    await bob.run(spawn, listen, bob.node, events)

    async def broadcast_and_change():
        alice.node.gossip.subscribe("news")
        for number in range(3):
            alice.node.gossip.broadcast("news", [number])
            _, (_, payload) = await receive(timeout=0)
            payload.clear()

    await asyncio.sleep(1)
    await alice.run(broadcast_and_change)
    await asyncio.sleep(1)
    assert [payload for _, (_, payload) in events] == [[0], [1], [2]]
