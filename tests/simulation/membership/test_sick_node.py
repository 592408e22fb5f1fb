"""One sick node holds up nobody else: each feature meets each fault. All times are simulated.

``make sim-sick`` runs the random histories with 200 seeds.
"""

import asyncio

import pytest

from barrel_p2p import Node, receive, send, spawn
from barrel_p2p.testing.world import World
from harness.features import ROWS, Shop, Stock, Uses, use
from harness.samples import seeds
from harness.stories import story

LEASE_S = 10
NOTICED_S = 15  # the lease, a tick, and the time in which another node takes over
PROMPT_S = 1.5
SIZE = 8  # more than one view holds


def test_every_service_of_a_node_has_a_row():
    properties = {name for name, value in vars(Node).items() if isinstance(value, property) and name[0] != "_"}
    assert properties - set(ROWS) == {"keys", "listen_address", "ready"}  # these ask no other node


async def open_shops(world, **options):
    names = [world.host(f"n{number}").name for number in range(1, SIZE + 1)]
    shop = Shop(quorum=SIZE // 2 + 1, entity_hosts=names[:4], **options)
    return shop, await world.cluster(SIZE, shop.open, contact_nodes=names[:3])


@pytest.mark.slow
@pytest.mark.large
@pytest.mark.parametrize("role", ["member", "client"])
@pytest.mark.parametrize("fault", ["stop", "kill", "power", "hang", "link", "link out", "link in"])
@story
async def test_healthy_nodes_wait_once_and_for_a_lease_at_most(world, role, fault):
    shop, hosts = await open_shops(world)
    if role == "client":
        hosts.append(await world.client(shop.open, contact_nodes=[hosts[0].name]))
    await asyncio.sleep(NOTICED_S)
    sick = hosts[-1] if role == "client" else hosts[0]  # a contact, a host of entities, and a leader
    here = world.hosts[sick.node.active_view()[0]]
    if here.name not in shop.entity_hosts:  # only a broken path between two hosts moves keys
        await here.run(here.node.entities.register, Stock)
        await asyncio.sleep(5)
    others = [host for host in hosts if host not in (here, sick)]
    there = min(others, key=lambda host: host.name in here.node.active_view())
    working = [host.node for host in hosts if host is not sick or fault.startswith("link")]
    uses = Uses(shop, here.node, there.node, lambda: working)
    match fault:
        case "stop":
            await sick.stop()
        case "kill":
            sick.kill()
        case "power":
            sick.power_off()
        case "hang":
            sick.block(3600)
        case "link":
            world.cut(here, sick)
        case "link out":
            world.cut(here, sick, one_way=True)
        case "link in":
            world.cut(sick, here, one_way=True)
    failed_at = world.now

    async def keep_using(row):
        while world.now < failed_at + NOTICED_S + LEASE_S:
            began = world.now
            try:
                async with asyncio.timeout(max(failed_at + NOTICED_S - began, 0) + PROMPT_S):
                    await use(here, uses, row, shop)
            except TimeoutError:
                return f"{row} waits {began - failed_at:.1f} s after the fault"
            await asyncio.sleep(1)

    assert not list(filter(None, await asyncio.gather(*map(keep_using, ROWS))))


@pytest.mark.slow
@pytest.mark.parametrize("role", ["member", "client"])
@story
async def test_all_features_work_after_a_hang_that_outlasts_all_memory_of_the_node(world, role):
    names = [world.host(f"n{number}").name for number in (1, 2, 3)]
    shop = Shop(quorum=2, entity_hosts=names, bulk=b"")
    hosts = await world.cluster(3, shop.open, contact_nodes=names)
    if role == "client":
        hosts.append(await world.client(shop.open, contact_nodes=names))
    await asyncio.sleep(NOTICED_S)
    hosts[-1].block(400)
    await asyncio.sleep(400 + 2 * LEASE_S)
    for here, there in [(hosts[0], hosts[-1]), (hosts[-1], hosts[0])]:
        uses = Uses(shop, here.node, there.node, lambda: [host.node for host in hosts])
        tasks = [asyncio.create_task(use(here, uses, row, shop), name=row) for row in ROWS]
        _, waiting = await asyncio.wait(tasks, timeout=PROMPT_S)
        assert not sorted(task.get_name() for task in waiting)
        await asyncio.gather(*tasks)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["stop", "kill", "hang"])
@story
async def test_clients_hear_each_other_while_their_only_member_is_away(world, fault):
    (member,) = await world.cluster(1)
    publisher, *subscribers = [await world.client(contact_nodes=[member.name]) for _ in range(5)]

    async def listen(node):
        node.pubsub.subscribe("news")
        return [await receive(timeout=2 * LEASE_S) for _ in range(10)]

    heard = [host.run(listen, host.node) for host in subscribers]
    await asyncio.sleep(3)
    match fault:
        case "stop":
            await member.stop()
        case "kill":
            member.kill()
        case "hang":
            member.block(3600)
    for number in range(10):
        await publisher.run(publisher.node.pubsub.publish, "news", number)
        await asyncio.sleep(5)
    assert await asyncio.gather(*heard) == [list(range(10))] * 4


@story
async def test_a_ping_of_a_congested_peer_holds_up_no_later_one(world):
    here, sick, healthy = await world.cluster(3)
    sick.block(3600)
    await here.run(lambda: [send(("nobody", sick.name), bytes(500_000)) for _ in range(30)])

    async def ping_both():
        return [await here.node.ping(host.name, 1) for host in (sick, healthy)]

    assert await asyncio.wait_for(here.run(ping_both), PROMPT_S) == [False, True]


@story
async def test_a_leader_that_returns_has_the_greatest_token_at_once(world):
    async def lead(node):
        node.election.lead("feed", quorum=None)
        await asyncio.Event().wait()

    first, second, _ = await world.cluster(3, lambda node: spawn(lead, node))
    await asyncio.sleep(3)
    first.block(14)
    await asyncio.sleep(13)
    interim = second.node.election.fence("feed")
    await asyncio.sleep(1 + PROMPT_S)
    assert first.node.election.fence("feed") > interim


@pytest.mark.slow
@story
async def test_a_relay_that_has_failed_is_not_taken_again(world):
    reader, relay, _, holder = hosts = await world.cluster(4)
    await world.until(lambda: all(len(host.node.active_view()) == 3 for host in hosts))
    names = [f"map{number}" for number in range(10)]
    await holder.run(lambda: [holder.node.maps.open(name).update(tea=3) for name in names])
    world.cut(reader, holder)
    world.cut(relay, holder)
    await asyncio.sleep(LEASE_S)
    waits = 0
    for name in names:
        began = world.now
        copy = await reader.run(reader.node.maps.open, name)
        await reader.run(copy.synced)
        assert copy == {"tea": 3}
        waits += world.now - began > PROMPT_S
    assert waits <= 1


async def cause_fault(world, shop, hosts, contacts):
    """Return when the fault is over."""
    rng = world.rng
    one, other = rng.sample([host for host in hosts if host.running], 2)
    seconds = rng.choice([1, 4, 8, 14, 25])
    match rng.choice(["join", "restart", "crash", "hang", "link", "client"]):
        case "join":
            hosts.append(await world.start(f"new{len(world.hosts)}", shop.open, contact_nodes=contacts))
        case "restart":
            hosts.remove(one)
            hosts.append(await one.restart())
        case "crash":
            hosts.remove(one)
            rng.choice([one.kill, one.power_off])()
            await asyncio.sleep(seconds)
            hosts.append(await one.start())
        case "hang":
            one.block(seconds)
            await asyncio.sleep(seconds)
        case "link":
            world.cut(one, other, one_way=rng.random() < 0.3)
            await asyncio.sleep(seconds)
            world.link(one, other).cut = world.link(other, one).cut = False
        case "client":
            client = await world.client(shop.open, contact_nodes=[host.name for host in hosts])
            await asyncio.sleep(seconds / 4)
            if rng.random() < 0.5:
                await client.stop()
            else:
                rng.choice([client.kill, client.power_off, lambda: client.block(3600)])()


async def random_history(world):
    shop, hosts = await open_shops(world, bulk=b"")
    contacts = [host.name for host in hosts[:3]]
    steady = hosts.pop()
    beside = Uses(shop, steady.node, steady.node, lambda: [steady.node])
    accepted = []
    faults = []
    for _ in range(6):
        await asyncio.sleep(world.rng.uniform(0, 4))
        faults.append(asyncio.create_task(cause_fault(world, shop, hosts, contacts)))
        for row in ("global_", "synced", "pubsub", "reminders", "entities"):
            accepted.append(asyncio.create_task(use(steady, beside, row, shop), name=f"accepted {row}"))
    await asyncio.gather(*faults)
    await asyncio.sleep(2 * LEASE_S - PROMPT_S)
    hosts.append(steady)
    assert all(len(host.node.members()) == len(hosts) for host in hosts)
    here, there = world.rng.sample(hosts, 2)
    uses = Uses(shop, here.node, there.node, lambda: [host.node for host in hosts])
    tasks = accepted + [asyncio.create_task(use(here, uses, row, shop), name=row) for row in ROWS]
    _, waiting = await asyncio.wait(tasks, timeout=PROMPT_S)
    assert not sorted(task.get_name() for task in waiting)
    await asyncio.gather(*tasks)


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, first=1))
def test_all_features_work_within_two_leases_after_the_last_fault(seed):
    World(seed).play(random_history)
