"""A disk that hangs blocks no event loop, nobody confirms what it lacks, and a timeout names it."""

import asyncio
import logging
from contextlib import suppress

import pytest

from barrel_p2p import CallTimeout, FlushError, NotConnected, StoreError, call, entity, receive, spawn
from barrel_p2p.disk.pending import HUNG_S
from barrel_p2p.replication.map_state import OVERLAP_MS
from barrel_p2p.testing.world import World
from harness.logs import logged
from harness.samples import seeds
from harness.storage.histories import is_settled
from harness.storage.journals import KIND, Lines
from harness.stories import story

pytestmark = pytest.mark.slow

LEASE = 10


def orders(node):
    return node.maps.open("orders", persist=True)


async def pay(node, key, timeout=10):
    orders(node)[key] = "paid"
    await orders(node).flush(timeout)


async def lock(node, timeout=5):
    async with node.election.lock("till", quorum=2, timeout=timeout):
        pass


def shop(node):
    orders(node)
    node.entities.register(KIND, Lines, idle_timeout=3)


async def shops(world, app=shop):
    hosts = await world.cluster(3, app)
    await world.until(lambda: is_settled(hosts), 60)
    await asyncio.sleep(LEASE + 1)  # Nobody votes during the first lease.
    return hosts


def content(host, name):
    return host.disk.backup().get(name, b"")


@pytest.mark.costly
@pytest.mark.parametrize("seed", seeds(3, for_release=20))
def test_a_hung_disk_on_one_of_three_hosts_fails_no_call_and_ends_no_lease(seed):
    def app(node):
        shop(node)
        node.reminders.handle("invoice", lambda key, payload: fired.append(key[1]))

    async def play(world):
        hosts = await shops(world, app)
        hung, *others = world.rng.sample(hosts, 3)
        client = await world.client(contact_nodes=[hung.name])
        if world.rng.random() < 0.5:  # Otherwise each file is made during the hang.
            await hung.run(hung.node.reminders.remind_after, "earlier", 3600)
            await hung.run(lock, hung.node)
            await hung.run(call, entity(KIND, "key 0"), 0)
        events = []

        async def watch(node):
            async for change in node.watch_members():
                events.append(change)

        watching = [host.run(watch, host.node) for host in hosts]
        await asyncio.sleep(1)
        events.clear()
        hung.hang_disk(600)
        for number in range(1, 21):
            caller, writer = world.rng.choice([*hosts, client]), world.rng.choice([*others, client])
            assert number in await caller.run(call, entity(KIND, f"key {number % 7}"), number)
            await writer.run(pay, writer.node, f"order {number:02}")
            await writer.run(writer.node.reminders.remind_after, ("invoice", number), 1)
            await caller.run(lock, caller.node)
            await asyncio.sleep(world.rng.uniform(0, 4))
        await asyncio.sleep(LEASE)
        assert (hung.disk.hang.blocked_by, events) == ([], [])
        assert sorted(fired) == list(range(1, 21))
        assert len(orders(hung.node)) == 20 and b"order 20" not in content(hung, "maps/orders.db")
        hung.disk.hang.end()
        await asyncio.sleep(1)
        assert all(b"order %02d" % number in content(hung, "maps/orders.db") for number in range(1, 21))
        for task in watching:
            task.cancel()

    fired = []
    World(seed).play(play)


@story
async def test_only_the_programs_own_write_and_a_blocking_open_wait_for_the_disk(world):
    host = await world.start("shop", orders)
    host.hang_disk(5)
    opening = host.run(host.node.maps.aopen, "prices", persist=True)
    await asyncio.sleep(4)
    assert not opening.done()
    await opening
    assert host.disk.hang.blocked_by == []
    host.hang_disk(2)
    await host.run(orders(host.node).__setitem__, "17", "paid")
    await asyncio.sleep(3)
    host.hang_disk(2)
    await host.run(host.node.maps.open, "stock", persist=True)
    assert host.disk.hang.blocked_by == ["maps/orders.db", "maps/stock.db"]


@story
async def test_an_own_write_is_not_overtaken_by_an_earlier_one_that_has_waited(world):
    first, second = await world.cluster(2, orders)
    second.hang_disk(2)
    await first.run(orders(first.node).__setitem__, "17", "ordered")
    await world.until(lambda: "17" in orders(second.node))
    await second.run(orders(second.node).__setitem__, "17", "paid")
    await asyncio.sleep(3)
    first.kill()
    second.kill()
    await second.start(contact_nodes=[])
    assert orders(second.node)["17"] == "paid"


# With the seeds 29 and 40, a client's broadcast misses the member whose file it asks about.
@pytest.mark.parametrize("seed", sorted({*seeds(3, for_release=100), 29, 40}))
def test_what_was_confirmed_survives_hung_disks_and_the_death_of_all_nodes(seed):
    async def write(node, key):
        with suppress(FlushError):
            await pay(node, key, 2)
            flushed.add(key)
        with suppress(NotConnected):
            await node.reminders.remind_after(key, 3000)
            reminded.add(key)

    async def play(world):
        rng = world.rng
        members = await world.cluster(rng.randint(1, 3), orders)
        client = await world.client(contact_nodes=[members[0].name])
        await asyncio.sleep(3)
        for number in range(15):
            await client.run(write, client.node, f"order {number:02}")
            for name, keys in ("maps/orders.db", flushed), ("reminders.db", reminded):
                files = b"".join(content(host, name) for host in members)
                assert keys and not [key for key in keys if key.encode() not in files], name
            for host in members:
                if rng.random() < 0.4:
                    host.hang_disk(rng.uniform(0, 40))

    flushed, reminded = set(), set()
    World(seed).play(play)


@pytest.mark.parametrize("seconds", [3, 3 * OVERLAP_MS / 1000])
@story
async def test_reminders_that_wait_for_the_disk_keep_their_order_and_reach_the_others(world, seconds):
    def app(node):
        node.reminders.handle("invoice", lambda key, payload: fired.append((key[1], payload)))

    fired = []
    hung, other = await world.cluster(2, app)
    reminders = hung.node.reminders
    await hung.run(reminders.remind_after, "earlier", 10 * seconds + 3600)
    hung.hang_disk(seconds)
    writes = [hung.run(reminders.remind_after, ("invoice", number), 1, "first") for number in range(4)]
    await asyncio.sleep(1)
    writes += [
        hung.run(reminders.remind_after, ("invoice", 1), 1, "second"),
        hung.run(reminders.cancel, ("invoice", 2)),
    ]
    await other.run(other.node.reminders.cancel, ("invoice", 3))
    await asyncio.sleep(seconds / 2)
    assert not fired and not any(write.done() for write in writes)
    await asyncio.gather(*writes)
    await asyncio.sleep(0.1)
    hung.kill()
    await asyncio.sleep(2 * LEASE)
    assert {each for each in fired if each != (1, "first") and each[0] != 2} == {(0, "first"), (1, "second")}


@story
async def test_another_candidate_leads_if_the_disk_of_the_winner_hangs(world):
    async def stand(node, priority):
        node.election.lead("till", priority, quorum=None)
        while True:
            _, _, what = await receive()
            told.append((node.name, what))

    told = []
    hung, other = await world.cluster(2)
    hung.hang_disk(100)
    await hung.run(spawn, stand, hung.node, 2)
    await other.run(spawn, stand, other.node, 1)
    await asyncio.sleep(HUNG_S + 5)
    assert [name for name, _ in told] == [other.name]
    assert logged(world, "tokens.db: the disk has not answered", logging.ERROR)


@pytest.mark.parametrize("fault", ["hang_disk", "fill_disk"])
@story
async def test_each_timeout_names_the_disk(world, fault):
    sound, *broken = await shops(world)
    await sound.run(call, entity(KIND, "key"), 0)
    for host in broken:
        getattr(host, fault)(600)
    for host in (sound, broken[0]):
        with pytest.raises(CallTimeout, match="disk"):
            await host.run(lock, host.node)
    with pytest.raises(FlushError, match="disk"):
        await sound.run(pay, sound.node, "17")


@pytest.mark.parametrize("fault", ["hang_disk", "fill_disk"])
@pytest.mark.parametrize("is_running", [False, True])
@story
async def test_the_error_of_a_call_names_the_disks_that_its_entity_waits_for(world, fault, is_running):
    hosts = await shops(world)
    keys = [f"key {number}" for number in range(6)]
    for key in keys if is_running else keys[:1]:
        await hosts[0].run(call, entity(KIND, key), 0)
    for host in hosts[1:]:
        getattr(host, fault)(600)
    for _ in range(3):
        calls = [hosts[0].run(call, entity(KIND, key), 1) for key in keys]
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert [error for error in errors if "disk" not in str(error)] == []


@story
async def test_init_names_a_disk_that_hangs(world):
    host = await world.start("shop", auto_init=False)
    host.hang_disk(600)
    with pytest.raises(StoreError, match="disk has not answered"):
        await host.run(host.node.entities.init)
