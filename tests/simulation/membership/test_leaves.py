"""Only responsive members carry the overlay, and a node that has left is not dialled back in."""

import asyncio

import pytest

from barrel_p2p import receive, spawn
from harness.stories import story


async def collect(node, heard):
    node.gossip.subscribe("news")
    while True:
        _, (_, (number, _)) = await receive()
        heard.append(number)


async def broadcast(node, numbers, size=0):
    for number in numbers:
        node.gossip.broadcast("news", (number, bytes(size)))
        await asyncio.sleep(0.01)


async def always(condition, seconds):
    for _ in range(seconds * 5):
        assert condition()
        await asyncio.sleep(0.2)


@pytest.mark.slow
@story
async def test_members_do_not_notice_that_many_clients_lose_power(world):
    hosts = await world.cluster(6)
    await world.until(lambda: all(len(host.node.active_view()) == 5 for host in hosts))
    views = [host.node.active_view() for host in hosts]
    clients = [await world.client(contact_nodes=[hosts[0].name, hosts[1].name]) for _ in range(16)]
    heard = []
    for host in hosts:
        await host.run(spawn, collect, host.node, heard)
    for client in clients:
        await client.run(broadcast, client.node, [0])
        await asyncio.sleep(0.5)
    for client in clients:
        client.power_off()
    await hosts[3].run(broadcast, hosts[3].node, [1])
    await asyncio.sleep(0.015)  # sooner than any repair of the tree
    assert sorted(heard) == [0] * 6 * 16 + [1] * 6
    await always(lambda: all(len(host.node.members()) == 6 for host in hosts), 15)
    assert [host.node.active_view() for host in hosts] == views


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "power_off"])
@story
async def test_a_client_survives_the_loss_of_its_only_contact(world, fault):
    contact, *others = await world.cluster(4)
    client = await world.client(contact_nodes=[contact.name])
    await client.run(lambda: client.node.groups.join("web", spawn(receive)))
    await asyncio.sleep(1)
    getattr(contact, fault)()
    await always(
        lambda: all(one.node.groups.members("web") and one.name in client.node.members() for one in others), 20
    )
    assert len(client.node.active_view()) >= 2


@pytest.mark.slow
@story
async def test_a_busy_member_gives_up_its_place_and_misses_nothing(world):
    sender, *_, busy = hosts = await world.cluster(8)
    heard = []
    await busy.run(spawn, collect, busy.node, heard)
    await asyncio.sleep(5)
    busy.block(7)
    sending = sender.run(broadcast, sender.node, range(700))
    await world.until(lambda: not any(busy.name in host.node.active_view() for host in hosts), 7)
    await always(lambda: busy.name in sender.node.members(), 10)
    await sending
    assert sorted(heard) == list(range(700))
    assert all(busy.name in world.hosts[name].node.active_view() for name in busy.node.active_view())


@story
async def test_a_neighbour_that_hangs_releases_the_senders_of_broadcasts(world):
    sender, hung = await world.cluster(2)
    hung.block(3600)
    await asyncio.wait_for(sender.run(broadcast, sender.node, range(30), 1_000_000), 10)


@pytest.mark.slow
@story
async def test_a_node_that_moves_does_not_merge_two_clusters(world):
    *old, mover = await world.cluster(5)
    other = await world.start("other")
    await asyncio.sleep(15)
    await mover.run(mover.node.leave)
    await mover.restart(contact_nodes=[other.name])
    await asyncio.sleep(2)
    await old[0].restart()  # the seed dials the members that it remembers
    await always(lambda: other.node.members() == [mover.name, other.name], 120)


@pytest.mark.slow
@story
async def test_a_node_that_has_left_can_return(world):
    *others, mover = await world.cluster(4)
    await mover.run(mover.node.leave)
    await world.until(lambda: mover.name not in others[0].node.members())
    await mover.run(mover.node.join, others[0].name)
    await world.until(lambda: len(mover.node.active_view()) == 3 and mover.name in others[1].node.members(), 30)
