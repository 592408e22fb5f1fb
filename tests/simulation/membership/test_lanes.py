"""A node stays a member, a neighbour and a voter while its other messages wait, and other processes go on."""

import asyncio

import pytest

from barrel_p2p import GenServer, call, entity, receive, register, send, spawn
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.testing.world.connection import SimulatedConnection
from harness.stories import story

LARGE = bytes(3_000_000)
BANDWIDTH = 75_000  # so that it takes four leases


async def stay_members(hosts, seconds):
    for _ in range(2 * seconds):
        await asyncio.sleep(0.5)
        assert all(len(host.node.members()) == len(hosts) for host in hosts)


async def leading_pair(world):
    async def stand():
        alice.node.election.lead("report", quorum=2)
        await asyncio.Event().wait()

    alice, bob = await world.cluster(2)
    await alice.run(spawn, stand)
    await world.until(lambda: alice.node.election.is_leader("report"))
    return alice, bob


@pytest.fixture(autouse=True)
def full_mailboxes_overflow(monkeypatch):
    monkeypatch.setattr("barrel_p2p.process.bounded.MAX_BYTES", 1)


async def fill_a_mailbox(sender, receiver):
    await receiver.run(lambda: register("full", spawn(asyncio.Event().wait, max_mailbox=1)))
    await sender.run(lambda: [send(("full", receiver.name), LARGE) for _ in range(3)])


async def send_large(sender, receiver):
    await sender.run(send, ("nobody", receiver.name), LARGE)


async def broadcast_much(sender, _):
    await sender.run(lambda: [sender.node.gossip.broadcast("news", LARGE[:60_000]) for _ in range(50)])


@pytest.mark.slow
@pytest.mark.parametrize("obstacle", [send_large, broadcast_much, fill_a_mailbox])
def test_leases_and_votes_pass_user_data(obstacle):
    @story
    async def play(world):
        alice, bob = await leading_pair(world)
        fence = alice.node.election.fence("report")
        if obstacle is not fill_a_mailbox:
            world.link(alice, bob).bandwidth = BANDWIDTH
        await obstacle(alice, bob)
        await stay_members([alice, bob], 30)
        assert alice.node.election.fence("report") == fence

    play()


@story
async def test_nodes_become_neighbours_behind_a_large_message(world):
    async def sink():
        got.append(await receive())

    alice, bob, got = await world.start("alice"), await world.start("bob"), []
    await bob.run(lambda: register("sink", spawn(sink)))
    await alice.run(alice.node.connect, bob.name)
    world.link(alice, bob).bandwidth = BANDWIDTH
    await alice.run(send, ("sink", bob.name), LARGE)
    await alice.run(alice.node.join, bob.name)
    await world.until(lambda: alice.name in bob.node.members())
    assert not got


@pytest.fixture
def without_lanes(monkeypatch):
    monkeypatch.setattr(Channel, "passes", lambda *_: False)
    monkeypatch.setattr(SimulatedConnection, "is_reading", property(lambda self: not self._paused))


@pytest.mark.slow
@pytest.mark.usefixtures("without_lanes")
@story
async def test_a_node_vouches_for_a_neighbour_whose_messages_arrive(world):
    alice, bob, carol = hosts = await world.cluster(3)
    for host in (bob, carol):
        world.link(alice, host).bandwidth = BANDWIDTH
    await alice.run(send, ("nobody", carol.name), LARGE)  # simulated bytes count only when their message is whole
    for _ in range(1000):
        await alice.run(send, ("nobody", bob.name), LARGE[:3000])
    await stay_members(hosts, 50)
    alice.freeze(60)
    await world.until(lambda: alice.name not in bob.node.members() + carol.node.members(), within=12)


@pytest.mark.slow
@pytest.mark.usefixtures("without_lanes")
@story
async def test_a_neighbour_that_is_not_read_keeps_its_lease_for_the_tick_time(world):
    alice, bob = await world.cluster(2)
    await fill_a_mailbox(alice, bob)
    await stay_members([alice, bob], 55)
    await world.until(lambda: alice.name not in bob.node.members(), within=30)


class Diary(GenServer):
    async def init(self, key):
        self.lines = []

    async def handle_info(self, message):
        self.lines.append(len(message))

    async def handle_call(self, request, from_):
        return self.lines


async def slow_diaries(world):
    """A node, and an entity behind a slow link."""
    alice, bob = await world.cluster(2)
    await bob.run(bob.node.entities.register, "diary", Diary)
    await asyncio.sleep(5)
    world.link(alice, bob).bandwidth = BANDWIDTH
    return alice, entity("diary", "ann")


@story
async def test_calls_pass_the_large_message_of_another_process(world):
    alice, diary = await slow_diaries(world)
    assert await alice.run(call, diary, "read") == []
    await asyncio.sleep(1)
    await alice.run(send, diary, LARGE)
    for _ in range(20):
        await asyncio.sleep(1)
        assert await alice.run(call, diary, "read") == []


@story
async def test_nothing_passes_a_message_that_waited_for_its_entity(world):
    async def write():
        send(diary, LARGE)  # the router sends this one, when it knows the pid
        await asyncio.sleep(3)
        send(diary, b"!")
        return await call(diary, "read", timeout=100)

    alice, diary = await slow_diaries(world)
    assert await alice.run(write) == [len(LARGE), 1]
