"""What a disk refuses stays pending, and nobody confirms it meanwhile."""

import asyncio
from contextlib import suppress

import pytest

from barrel_p2p import FlushError, StoreError
from barrel_p2p.storage.embedded.service import EmbeddedStore
from barrel_p2p.testing.world import World
from harness.internals import service_of
from harness.samples import seeds
from harness.stories import story


def known(host):
    return service_of(host.node, EmbeddedStore).known


@pytest.mark.parametrize("end", ["is killed later", "stops at once"])
@story
async def test_small_files_get_what_a_full_disk_has_refused(world, end):
    seed = await world.start("seed")
    await asyncio.sleep(1)
    seed.disk.full = True
    other = await world.start("other", contact_nodes=[seed.name])
    await other.run(other.node.wait_ready)
    await other.run(other.node.reminders.remind_after, "invoice 17", 3600)
    await seed.run(known(seed).add_hosts, "cart", [other.name])
    await asyncio.sleep(5)
    seed.disk.full = False
    if end == "stops at once":
        await seed.stop()
    else:
        await asyncio.sleep(2)
        seed.kill()
    files = seed.disk.backup()
    assert b"invoice 17" in files["reminders.db"]
    for name in ("reminders.db", "members.db", "kinds.db"):
        assert other.name.encode() in files[name], name


def orders(node):
    return node.maps.open("orders", persist=True)


async def pay(node):
    orders(node)["17"] = "paid"
    await orders(node).flush()


@pytest.mark.slow
@story
async def test_a_flush_is_confirmed_only_by_a_member_whose_file_has_the_write(world):
    members = first, second = await world.cluster(2, orders)
    client = await world.client(contact_nodes=[first.name])
    first.disk.full = second.disk.full = True
    with pytest.raises(FlushError, match="disk is full") as refused:
        await client.run(pay, client.node)
    assert refused.value.reason == "refused"
    second.disk.full = False
    await client.run(orders(client.node).flush)
    for host in (client, *members):
        host.kill()
    await second.start(orders, contact_nodes=[])
    assert orders(second.node)["17"] == "paid"


@pytest.mark.parametrize("has_file", [False, True])
@story
async def test_a_client_gets_the_error_of_the_disks_that_refuse_its_reminder(world, has_file):
    first, second = await world.cluster(2)
    client = await world.client(contact_nodes=[first.name])
    await asyncio.sleep(3)
    remind = client.node.reminders.remind_after
    if has_file:
        await client.run(remind, "invoice 16", 3600)
    first.disk.full = second.disk.full = True
    with pytest.raises(StoreError, match="disk is full"):
        await client.run(remind, "invoice 17", 3600)
    second.disk.full = False
    await client.run(remind, "invoice 18", 3600)
    content = second.disk.backup()["reminders.db"]
    assert b"invoice 18" in content and b"invoice 17" not in content


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, for_release=100))
def test_what_a_client_has_flushed_or_set_survives_full_disks_and_the_death_of_all_nodes(seed):
    async def write(node, key):
        with suppress(FlushError):
            orders(node)[key] = "paid"
            await orders(node).flush()
            flushed.add(key)
        with suppress(StoreError):
            await node.reminders.remind_after(key, 3000)
            reminded.add(key)

    async def play(world):
        rng = world.rng
        members = await world.cluster(rng.randint(1, 3), orders)
        client = await world.client(contact_nodes=[members[0].name])
        await asyncio.sleep(3)
        await client.run(write, client.node, "order 00")
        for number in range(1, 30):
            for host in members:
                if rng.random() < 0.3:
                    host.fill_disk(rng.uniform(0, 4))
            await client.run(write, client.node, f"order {number:02}")
            await asyncio.sleep(rng.uniform(0, 1))
        for host in (client, *members):
            host.kill()
        for name, keys in ("maps/orders.db", flushed), ("reminders.db", reminded):
            content = b"".join(host.disk.backup().get(name, b"") for host in members)
            assert keys and not [key for key in keys if key.encode() not in content], name

    flushed, reminded = set(), set()
    World(seed).play(play)
