"""A read of saved states goes on through another host if the one that the library has chosen is lost."""

import asyncio
from random import Random

import pytest

from barrel_p2p import Entity, NodeDown, Refused, method
from barrel_p2p.entities.admin import failover, listings, wire
from barrel_p2p.testing.world import World
from harness.samples import seeds
from harness.stories import story

pytestmark = pytest.mark.slow

SAVED = {f"key {number:02}": number for number in range(40)}


class Note(Entity):
    kind = "note"

    async def init(self, key, state=None):
        self.value = state

    @method
    async def put(self, value):
        await self.save(value)


def app(node):
    node.entities.register(Note)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(listings, "PAGE_BYTES", 100)
    monkeypatch.setattr(wire, "PAGE_BYTES", 100)


async def hosts_and_reader(world, size):
    """The reader is connected to all hosts, so it asks the first one."""
    hosts = await world.cluster(size, app, admin_nodes=("ops@*",))
    reader = await world.start("ops", contact_nodes=tuple(host.name for host in hosts))
    for key, value in SAVED.items():
        await reader.run(Note.ref(key).put, value)
    await world.until(lambda: all(host.node.ready for host in hosts))
    for host in hosts:
        await reader.run(reader.node.entities.hosts, Note, through=host.name)
    return hosts, reader


async def kill(host):
    host.kill()


async def power_off(host):
    host.power_off()


async def stop(host):
    await host.stop()


async def kill_and_start(host):
    host.kill()
    await host.start()


async def restart(host):
    await host.restart()


async def hang(host):
    host.block(600)


async def freeze(host):
    host.freeze(600)


FAULTS = [kill, power_off, stop, kill_and_start, restart, hang, freeze]


def listed(reader, listing, after_each):
    async def collect():
        found = []
        async for item in listing:
            found.append(item)
            await after_each(len(found))
        return sorted(found)

    return reader.run(collect)


@pytest.mark.costly
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("seed", seeds(2, for_release=30))
def test_each_read_outlasts_its_host(seed, fault, tmp_path):
    rng = Random(f"{seed} {fault.__name__}")

    async def play(world):
        hosts, reader = await hosts_and_reader(world, 3)
        entities = reader.node.entities
        end = world.now + 3
        pause_s = rng.choice([0, 0.01, 0.3])

        async def list_slowly(listing):
            return await listed(reader, listing(Note), lambda _: asyncio.sleep(pause_s))

        async def count_hosts():
            return len(await reader.run(entities.hosts, Note)) >= 2

        async def repeat(read, expected):
            while world.now < end:
                assert await read() == expected

        reads = asyncio.gather(
            repeat(lambda: list_slowly(entities.keys), list(SAVED)),
            repeat(lambda: list_slowly(entities.states), list(SAVED.items())),
            repeat(lambda: reader.run(entities.state, Note, "key 07"), 7),
            repeat(lambda: reader.run(entities.backup, Note, tmp_path / "notes"), len(SAVED)),
            repeat(count_hosts, True),
        )
        await asyncio.sleep(rng.uniform(0, 1))
        await fault(hosts[0])
        await reads

    World(seed).play(play)
    assert [file.name for file in tmp_path.iterdir()] == ["notes"]


def with_faults(reader, listing, counts, fault):
    """List the keys. After each of ``counts`` keys, wait until ``fault`` has happened."""
    asked, done = asyncio.Queue(), []

    async def after_each(count):
        if count in counts:
            asked.put_nowait(count)
            while count not in done:  # noqa: ASYNC110  (time is simulated)
                await asyncio.sleep(0.1)

    async def cause():
        for _ in counts:
            count = await asked.get()
            await fault()
            done.append(count)

    return asyncio.gather(listed(reader, listing, after_each), cause())


async def replace(host):
    """The reader has connected to the next run afterwards, which refuses the cursor of a listing."""
    await kill_and_start(host)
    await asyncio.sleep(20)


@story
async def test_a_listing_goes_on_when_its_only_host_has_restarted_between_two_pages(world):
    (host,), reader = await hosts_and_reader(world, 1)
    keys, _ = await with_faults(reader, reader.node.entities.keys(Note), [1, 20], lambda: replace(host))
    assert keys == list(SAVED)


@story
async def test_a_read_that_loses_host_after_host_gives_up(world, monkeypatch):
    monkeypatch.setattr(failover, "MOST_HOSTS", 2)
    (host,), reader = await hosts_and_reader(world, 1)
    with pytest.raises(Refused, match="its host has restarted"):
        await with_faults(reader, reader.node.entities.keys(Note), [1, 20], lambda: replace(host))


@pytest.mark.parametrize("pause_s", [0, 16])
@story
async def test_nobody_waits_for_a_frozen_host_long_after_its_lease(world, pause_s):
    """With the pause, the listing asks for its next page only after the lease has ended."""
    hosts, reader = await hosts_and_reader(world, 3)
    began = world.now

    async def freeze_and_pause():
        await freeze(hosts[0])
        await asyncio.sleep(pause_s)

    keys, _ = await with_faults(reader, reader.node.entities.keys(Note), [1], freeze_and_pause)
    assert keys == list(SAVED)
    assert world.now - began < 22


@story
async def test_a_host_that_only_computes_beyond_its_lease_still_answers(world):
    (host,), reader = await hosts_and_reader(world, 1)
    host.block(40)
    assert await reader.run(reader.node.entities.state, Note, "key 07") == 7


@story
async def test_a_host_that_the_program_has_named_is_not_replaced(world):
    hosts, reader = await hosts_and_reader(world, 3)
    with pytest.raises(NodeDown):
        await with_faults(reader, reader.node.entities.keys(Note, through=hosts[0].name), [1], lambda: kill(hosts[0]))


@story
async def test_a_change_is_not_repeated(world):
    hosts, reader = await hosts_and_reader(world, 3)
    hosts[0].power_off()
    with pytest.raises(NodeDown, match="may or may not have taken effect"):
        await reader.run(reader.node.entities.delete, Note, "key 07")
    assert await reader.run(reader.node.entities.state, Note, "key 07") == 7
