"""Beyond loopback only ``init`` begins a cluster, and two clusters that began apart never merge their states."""

import asyncio

import pytest

from barrel_p2p import Entity, StateUnavailable, method
from barrel_p2p.testing.world import World
from harness.samples import seeds
from harness.stories import story

KEYS = range(8)
MET = "belongs to a cluster that was initialized separately"


class Note(Entity):
    kind = "note"

    async def init(self, key, state=None):
        self.lines = state or []

    @method
    async def add(self, *lines):
        if lines:
            self.lines += lines
            await self.save(self.lines)
        return self.lines


def app(node):
    node.entities.register(Note)


async def add(host, *lines):
    return await host.run(lambda: asyncio.gather(*(Note.ref(key, timeout=90).add(*lines) for key in KEYS)))


async def start_hosts(world, name, size):
    first = await world.start(f"{name}0", app, auto_init=None)
    contacts = {"contact_nodes": [first.name], "auto_init": None}
    return [first, *[await world.start(f"{name}{number}", app, **contacts) for number in range(1, size)]]


@story
async def test_a_host_beyond_loopback_waits_for_init_and_says_so(world):
    (host,) = await start_hosts(world, "shop", 1)
    with pytest.raises(StateUnavailable, match=f"barrel entities init {host.name}"):
        await host.run(Note.ref(0, timeout=10).add, "early")
    assert any("barrel entities init" in line.text for line in world.log)
    await host.run(host.node.entities.init)
    assert await add(host, "first") == [["first"]] * len(KEYS)


@pytest.mark.slow
@story
async def test_a_seed_with_a_new_disk_never_answers_from_nothing(world):
    seed, other, _ = await world.cluster(3, app)
    await add(other, "old")
    seed.power_off()
    seed.disk.wipe()
    await asyncio.sleep(120)
    await seed.start()
    assert await add(seed, "new") == await add(other) == [["old", "new"]] * len(KEYS)


@pytest.mark.slow
@story
async def test_operators_who_initialize_one_cluster_at_the_same_time_dont_split_it(world):
    hosts = await start_hosts(world, "shop", 3)
    await asyncio.sleep(10)
    assert all(await asyncio.gather(*(host.run(host.node.entities.init) for host in hosts)))
    for host in hosts:
        await add(host, host.name)
    assert await add(hosts[0]) == [[host.name for host in hosts]] * len(KEYS)
    assert not any(MET in line.text for line in world.log)


@pytest.mark.slow
@story
async def test_a_new_host_that_was_initialized_by_mistake_takes_the_id_of_its_cluster(world):
    seed, *_ = await world.cluster(3, app)
    await add(seed, "old")
    new = await world.start("new", auto_init=None)
    assert await new.run(new.node.entities.init)
    await new.run(new.node.join, seed.name)
    await new.run(app, new.node)
    assert await add(new, "new") == [["old", "new"]] * len(KEYS)


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, for_release=30))
def test_two_clusters_that_meet_each_serve_their_own_states(seed):
    async def play(world):
        rng = world.rng
        clusters = {name: await start_hosts(world, name, rng.choice([1, 3])) for name in ("live", "trial")}
        expected = {name: [] for name in clusters}

        async def write_and_check(name, host):
            expected[name].append(f"{name} {world.now}")
            assert await add(host, expected[name][-1]) == [expected[name]] * len(KEYS)

        for name, hosts in clusters.items():
            await hosts[0].run(hosts[0].node.entities.init)
            await write_and_check(name, hosts[-1])
        await asyncio.sleep(rng.choice([0.1, 20]))
        one, other = (rng.choice(hosts) for hosts in clusters.values())
        await one.run(one.node.join, other.name)
        for _ in range(6):
            name = rng.choice(list(clusters))
            host = rng.choice(clusters[name])
            if rng.random() < 0.5:
                await host.restart()
                await host.run(host.node.join, rng.choice([each for each in (one, other) if each is not host]).name)
            await asyncio.sleep(rng.choice([0, 1, 10]))
            await write_and_check(name, host)
        for name, hosts in clusters.items():
            client = await world.client(contact_nodes=[hosts[0].name])
            await write_and_check(name, client)
        assert any(MET in line.text for line in world.log)

    World(seed).play(play)
