"""A node that hears nobody lets its own lease end, and renews it as soon as it hears somebody."""

import asyncio

import pytest

from barrel_p2p import send, spawn
from harness.stories import story

pytestmark = pytest.mark.slow

LEASE_S = 10


async def all_meet_again(world, hosts):
    await world.until(lambda: all(len(host.node.members()) == len(hosts) for host in hosts), within=LEASE_S)


@pytest.mark.parametrize(("size", "quorum"), [(2, None), (3, 2), (8, None)])
@story
async def test_others_take_over_from_a_node_that_can_only_send(world, size, quorum):
    deaf, *others = hosts = await world.cluster(size)

    async def lead(node):
        node.election.lead("job", quorum=quorum)
        await asyncio.Future()

    await deaf.run(spawn, lead, deaf.node)
    await asyncio.sleep(LEASE_S + 3)
    await others[0].run(spawn, lead, others[0].node)
    await asyncio.sleep(3)
    assert deaf.node.election.is_leader("job")

    world.partition(others, [deaf], one_way=True)
    await asyncio.sleep(3 * LEASE_S)
    assert not any(deaf.name in host.node.members() for host in others)
    assert others[0].node.election.is_leader("job")
    world.heal()
    await all_meet_again(world, hosts)


@story
async def test_nobody_vouches_for_a_deaf_node_whose_messages_arrive(world):
    deaf, *others = hosts = await world.cluster(3)

    async def report():
        while True:
            for host in others:
                send(("collector", host.name), bytes(5000))
            await asyncio.sleep(0.5)

    await deaf.run(spawn, report)
    for _ in range(2):
        world.partition(others, [deaf], one_way=True)
        await world.until(lambda: not any(deaf.name in host.node.members() for host in others), within=3 * LEASE_S)
        world.heal()
        await all_meet_again(world, hosts)


@story
async def test_two_nodes_that_have_heard_nobody_do_not_wait_for_each_other(world):
    hosts = await world.cluster(2)
    world.cut(*hosts)
    await asyncio.sleep(3 * LEASE_S)
    world.heal()
    await all_meet_again(world, hosts)


@story
async def test_neighbours_that_all_block_for_long_do_not_lose_the_healthy_node(world):
    healthy, *others = hosts = await world.cluster(3)
    for host in others:
        host.block(3 * LEASE_S)
    for _ in range(50 * LEASE_S):
        await asyncio.sleep(0.1)
        assert all(healthy.name in host.node.members() for host in others)
    await all_meet_again(world, hosts)


@story
async def test_the_last_member_keeps_its_lease_for_its_client(world):
    last, other = await world.cluster(2)
    client = await world.client(contact_nodes=[last.name, other.name])
    await asyncio.sleep(5)
    other.unplug()
    for _ in range(9 * LEASE_S):
        await asyncio.sleep(1)
        assert last.name in client.node.members()
