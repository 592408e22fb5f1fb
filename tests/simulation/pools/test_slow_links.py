"""A pool whose replies exceed the rate of a link stays near that rate."""

import asyncio

import pytest

from barrel_p2p import CallTimeout, GenServer, method, via
from barrel_p2p.testing.world import connection
from harness.stories import story

POOL = via("pool", "files")
SIZE = 20_000
CAPACITY = 12.5  # replies per second
TIMEOUT_S = 2


@pytest.fixture(autouse=True)
def small_window(monkeypatch):
    monkeypatch.setattr(connection, "WINDOW", 4 * SIZE)


class Files(GenServer):
    @method
    async def plain(self):
        return bytes(SIZE)

    @method(concurrent=True)
    async def concurrent(self):
        await asyncio.sleep(0.05)
        return bytes(SIZE)

    @method(max_concurrency=4)
    async def limited(self):
        await asyncio.sleep(0.05)
        return bytes(SIZE)


async def slow_pool(world):
    web, worker = await world.cluster(2, send_high_water=SIZE)
    await worker.run(Files.start, name=POOL)
    await asyncio.sleep(3)
    world.link(worker, web).bandwidth = CAPACITY * SIZE
    return web


async def is_answered(name):
    try:
        await getattr(Files.at(POOL, timeout=TIMEOUT_S), name)()
    except CallTimeout:
        return False
    return True


async def offer(web, name, rate, seconds):
    calls = []
    for _ in range(int(rate * seconds)):
        calls.append(web.run(is_answered, name))
        await asyncio.sleep(1 / rate)
    return calls


@pytest.mark.slow
@pytest.mark.parametrize("rate", [20, 40])
@pytest.mark.parametrize("name", ["plain", "concurrent", "limited"])
@story
async def test_a_pool_stays_near_the_capacity_of_its_link_and_recovers(world, name, rate):
    web = await slow_pool(world)
    await offer(web, name, rate, 10)
    overloaded = await offer(web, name, rate, 20)
    await offer(web, name, 8, 5)
    afterwards = await offer(web, name, 8, 5)
    assert sum(await asyncio.gather(*overloaded)) >= 0.8 * CAPACITY * 20
    assert all(await asyncio.gather(*afterwards))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["plain", "concurrent", "limited"])
@story
async def test_callers_that_fit_into_their_timeouts_are_all_served(world, name):
    async def keep_calling():
        return all([await is_answered(name) for _ in range(5)])

    web = await slow_pool(world)
    assert all(await asyncio.gather(*(web.run(keep_calling) for _ in range(20))))


@pytest.mark.slow
@story
async def test_the_probes_of_a_slow_caller_hold_up_no_other_node(world):
    web = await slow_pool(world)
    other = await world.start("other", contact_nodes=[web.name])
    await asyncio.sleep(3)
    for _ in range(80):  # Most of them time out, so their node probes the instance.
        web.run(is_answered, "concurrent")
    for _ in range(10):
        await asyncio.sleep(0.5)
        assert await asyncio.wait_for(other.run(is_answered, "plain"), 0.2)
