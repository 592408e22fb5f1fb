"""Whatever a node confirms around a failed flush survives a power failure, and the node recovers by itself."""

import asyncio
import contextlib

import pytest

from barrel_p2p import BarrelError, ConfigError, StoreError
from barrel_p2p.testing.world import World
from harness.internals import service_behind
from harness.replication.orders import opener, orders, write_and_flush
from harness.samples import seeds
from harness.stories import story

APP = opener(persist=True)


class Orders:
    async def write(self, host, key) -> bool:
        return await write_and_flush(host, {key: "paid"}) is None

    def keys(self, host) -> set:
        return set(orders(host))


class Reminders:
    async def write(self, host, key) -> bool:
        await host.run(host.node.reminders.remind_after, key, 86_400)
        return True

    def keys(self, host) -> set:
        return {entry.key for entry in service_behind(host.node.reminders).copy.entries()}


async def faults_of_a_lone_host(world, data):
    rng, confirmed = world.rng, set()
    host = await world.start("lone", APP)
    for key in range(60):
        match rng.choices(["write", "fail", "mend", "wait", "stop", "kill", "power_off"], [12, 3, 4, 3, 1, 1, 1])[0]:
            case "write":
                with contextlib.suppress(BarrelError):
                    if await data.write(host, key):
                        confirmed.add(key)
            case "fail" | "mend" as change:
                host.disk.flush_fails = change == "fail"
            case "wait":
                await asyncio.sleep(rng.random() * 2)
            case end:
                await (host.stop() if end == "stop" else asyncio.sleep(0, getattr(host, end)()))
                host.disk.flush_fails = False
                await host.start()
                assert confirmed <= data.keys(host)
    host.disk.flush_fails = False
    await asyncio.sleep(2)
    assert await data.write(host, "last")
    host.power_off()
    await host.start()
    assert confirmed | {"last"} <= data.keys(host)


@pytest.mark.slow
@pytest.mark.parametrize("data", [Orders(), Reminders()], ids=["map", "reminders"])
@pytest.mark.parametrize("seed", seeds(3, for_release=50))
def test_what_was_confirmed_survives_random_faults(seed, data):
    World(seed).play(lambda world: faults_of_a_lone_host(world, data))


@story
async def test_a_file_takes_no_write_until_it_is_written_anew_and_keeps_the_unflushed_ones(world):
    host = await world.start("lone", APP)
    assert await write_and_flush(host, {"tea": 1, "jam": 1}) is None
    host.disk.flush_fails = True
    assert await write_and_flush(host, {"tea": 2, "jam": None}) == "refused"
    with pytest.raises(StoreError, match="written anew"):
        await host.run(orders(host).update, {"milk": 1})
    host.disk.flush_fails = False
    await asyncio.sleep(2)
    host.power_off()
    await host.start()
    assert orders(host) == {"tea": 2}


@story
async def test_a_file_that_an_earlier_process_has_left_failed_opens_only_when_it_can_be_written_anew(world):
    host = await world.start("lone", APP)
    host.disk.flush_fails = True
    assert await write_and_flush(host, {"tea": 1}) == "refused"
    host.kill()
    await host.start(lambda node: None)
    with pytest.raises(ConfigError, match="failed flush"):
        await host.run(APP, host.node)
    host.disk.flush_fails = False
    await host.run(APP, host.node)
    assert any("the last writes may be missing" in line.text for line in world.log)
