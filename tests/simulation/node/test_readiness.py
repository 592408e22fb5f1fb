"""A ready node has the services and groups of its cluster, and ``wait_ready`` returns when it is ready."""

import asyncio

import pytest

from barrel_p2p import BarrelError, Entity, GenServer, Node, method, via
from barrel_p2p.maps.service import CATCH_UP_S
from barrel_p2p.testing.world import World
from harness.samples import seeds
from harness.stories import story


async def offer(node, count=3):
    pid = await GenServer.start()
    for number in range(count):
        node.registry.register(number, pid)
    node.groups.join("web", pid)


def picture(node):
    return len(node.registry.list()), len(node.groups.members("web"))


async def picture_when_ready(node):
    await node.wait_ready()
    assert node.ready
    return picture(node)


@pytest.mark.parametrize("age_s", [0, 45], ids=["young", "settled"])
@story
async def test_a_ready_node_has_the_services_and_groups(world, age_s):
    seed, web = await world.cluster(2)
    await web.run(offer, web.node)
    await asyncio.sleep(1 + age_s)
    agent = await world.start("agent", contact_nodes=[seed.name])
    while not agent.node.ready:  # noqa: ASYNC110 - as a program without wait_ready does
        await asyncio.sleep(0.001)
    assert picture(agent.node) == (3, 1)


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize(("age_s", "know_each_other"), [(0, False), (45, False), (45, True)])
@pytest.mark.parametrize("seed", seeds(1, for_release=20))
def test_so_have_many_nodes_that_join_at_once(seed, age_s, know_each_other):
    async def play(world):
        contact, web = await world.cluster(2)
        await web.run(offer, web.node, 1500)
        await asyncio.sleep(6 + age_s)
        hosts = [world.host(f"agent{number}") for number in range(10)]
        contacts = [host.name for host in [*hosts * know_each_other, contact]]
        await asyncio.gather(*(host.start(contact_nodes=contacts) for host in hosts))
        return await asyncio.gather(*(host.run(picture_when_ready, host.node) for host in hosts))

    assert World(seed).play(play) == [(1500, 1)] * 10


@story
async def test_after_a_join_the_node_stays_ready_and_waits_for_the_services(world):
    web = await world.start("web", lambda node: offer(node, 300))
    agent = await world.start("agent")

    async def join(node):
        await node.join(web.name)
        assert node.ready
        return await picture_when_ready(node)

    assert await agent.run(join, agent.node) == (300, 1)


@story
async def test_a_connected_node_of_another_cluster_is_not_copied(world):
    stranger = await world.start("stranger", offer)
    await asyncio.sleep(1)
    web, agent = await world.start("web"), await world.start("agent")
    await agent.run(agent.node.connect, stranger.name)
    await agent.run(agent.node.join, web.name)
    assert await agent.run(picture_when_ready, agent.node) == (0, 0)


@story
async def test_a_node_that_is_alone_has_nothing_to_wait_for(world):
    ready_at_start = []
    await world.start("single", lambda node: ready_at_start.append(node.ready))
    assert ready_at_start == [True]


@pytest.mark.slow
@story
async def test_a_copy_that_never_ends_delays_readiness_only_as_long_as_a_map(world):
    seed = await world.start("seed")
    agent = await world.start("agent", contact_nodes=[seed.name])
    _, replica = agent.node.registry._service.replicated
    replica.filled.wait = asyncio.Event().wait
    waiting = agent.run(agent.node.wait_ready)
    await asyncio.sleep(CATCH_UP_S - 5)
    assert not waiting.done()
    await asyncio.sleep(10)
    assert waiting.done() and agent.node.ready
    assert any("may still lack services" in line.text for line in world.log)


class Cart(Entity):
    kind = "cart"

    async def init(self, key, state=None):
        pass

    @method
    async def add(self):
        await self.save(1)


class SlowWorker(GenServer):
    async def init(self):
        await asyncio.sleep(3)


async def hold(node):
    with node.hold_readiness():
        await asyncio.sleep(3)


async def open_map(node):
    node.maps.open("settings").update(dict.fromkeys(range(500)))


async def host_entities(node):
    node.entities.register(Cart)
    await Cart.ref("ann", timeout=None).add()


async def offer_pool(node):
    await SlowWorker.start(name=via("pool", "workers"))


@pytest.mark.slow
@pytest.mark.parametrize("prepare", [hold, open_map, offer_pool, host_entities])
@story
async def test_the_wait_ends_with_whatever_has_delayed_readiness(world, prepare):
    tasks = {}

    def app(node):
        tasks[node.name] = asyncio.create_task(prepare(node)), asyncio.create_task(node.wait_ready())

    for name in ("n1", "n2", "n3", "n4"):
        host = await world.start(name, app, contact_nodes=[] if name == "n1" else [world.host("n1").name])
        preparing, waiting = tasks[host.name]
        while not waiting.done():
            was_ready = host.node.ready
            await asyncio.sleep(0.01)
            assert waiting.done() or not was_ready
        await world.until(preparing.done)
        assert waiting.result() is preparing.result() is None


@story
async def test_the_wait_raises_if_the_node_stops_first(world):
    absent = world.host("absent")
    agent = await world.start("agent", contact_nodes=[absent.name])

    async def stop_meanwhile(node):
        waiting = asyncio.create_task(node.wait_ready())
        await asyncio.sleep(1)
        await node.stop()
        with pytest.raises(BarrelError, match="is not running"):
            await waiting

    await agent.run(stop_meanwhile, agent.node)


async def test_the_wait_may_begin_during_the_start(tmp_path):
    node = Node("alice@127.0.0.1", cookie="secret", data_dir=str(tmp_path), discovery_dir=None)
    try:
        await asyncio.gather(node.start(), node.wait_ready())
        assert node.ready
    finally:
        await node.stop()


class Thumbnails(GenServer):
    async def init(self, node):
        self.task = asyncio.create_task(picture_when_ready(node))
        await node.wait_ready()
        self.services = len(node.registry.list())
        await asyncio.sleep(1)
        assert not self.task.done()

    @method
    async def report(self):
        await self.task
        return self.services


@story
async def test_the_init_of_a_pools_server_waits_for_everything_but_offers(world):
    async def start_two(node):
        servers = await asyncio.gather(*(Thumbnails.start(node, name=via("pool", name)) for name in "ab"))
        return [await Thumbnails.at(server).report() for server in servers]

    seed, web = await world.cluster(2)
    await web.run(offer, web.node)
    await asyncio.sleep(1)
    seed.block(2)
    worker = await world.start("worker", contact_nodes=[seed.name])
    async with asyncio.timeout(60):
        assert await worker.run(start_two, worker.node) == [3, 3]
