from __future__ import annotations

import asyncio
import shutil
from functools import partial

import pytest

from guarantees import program
from guarantees.hosts import comes_to_hold, each, together, until
from guarantees.program import contents, open_map, put, remove
from guarantees.promises import promise
from harness.names import STATES, many, nth

pytestmark = pytest.mark.slow

KEYS = many(340)
HOUR_S = 3600
on_disk = partial(open_map, persist=True)


async def all_have(hosts, expected):
    async def equal():
        return all(keys == expected.keys() for keys in await each(hosts, program.map_keys)) and all(
            copy == expected for copy in await each(hosts, contents)
        )

    await until(equal, 50)


@promise("maps", "reaches-all", "later-write-wins", "batching")
@pytest.mark.machines(3)
async def test_writes_reach_nodes_that_are_there_and_nodes_that_return(site):
    writer, other, away = hosts = await site.cluster(3, on_disk)
    expected = dict.fromkeys(KEYS, 4.99)
    before = await writer.do(program.sent_to, other.name)
    await writer.do(put, list(expected.items()))
    await all_have(hosts, expected)
    assert await writer.do(program.sent_to, other.name) - before < len(KEYS) / 2

    await away.kill()
    later = {key: nth(number, STATES) for number, key in enumerate(KEYS[:60])}
    await other.do(put, [(key, "earlier") for key in later])
    await asyncio.sleep(0.01)  # clocks have no order within a millisecond
    await writer.do(put, list(later.items()))
    expected |= later
    await all_have([writer, other, await site.start(2, on_disk)], expected)


@promise("maps", "reaches-all")
@pytest.mark.parametrize("shape", ["longest", "deepest"])
async def test_the_largest_value_that_a_map_accepts_reaches_other_nodes(site, shape):
    writer, reader = await site.cluster(2, open_map)
    await writer.do(program.put_as_much_as_it_takes, shape)
    await comes_to_hold(lambda: reader.do(program.map_keys), 40, f"the {shape} value doesn't arrive")


@promise("maps", "reaches-all")
async def test_a_value_reaches_nodes_with_the_smaller_limits_for_little_memory(site):
    writer, reader = await site.cluster(2, open_map, max_message=65_536)
    await writer.do(program.put_as_much_as_it_takes, "longest")
    await comes_to_hold(lambda: reader.do(program.map_keys), 40, "the value doesn't arrive")


@promise("maps", "later-write-wins")
async def test_the_faster_clock_wins_between_writes_that_missed_each_other(site):
    fast = await site.start(1, open_map, ahead_s=50, contact_nodes=[])
    slow = await site.start(0, open_map)
    await fast.do(put, [(key, "earlier") for key in KEYS])
    await slow.do(put, [(key, "later") for key in KEYS])
    await fast.do("join", slow.name)
    await all_have([slow, fast], dict.fromkeys(KEYS, "earlier"))


@promise("maps", "stays-removed", "tombstones")
@pytest.mark.parametrize(
    ("options", "unit_s"), [({}, HOUR_S), ({"tombstone_ttl_ms": 60_000}, 60)], ids=["day", "short"]
)
async def test_a_node_comes_back_just_before_tombstones_expire(site, options, unit_s):
    opened = partial(on_disk, **options)
    staying, away = hosts = await site.cluster(2, opened)
    await away.do(put, [(key, STATES["record"]) for key in KEYS])
    await all_have(hosts, dict.fromkeys(KEYS, STATES["record"]))
    await away.stop()
    await staying.do(remove, KEYS[1:])

    async def tombstones():
        return (await staying.do(program.map_statistics)).tombstones

    await staying.do(program.set_clock, 22 * unit_s)
    await asyncio.sleep(6)  # a map collects tombstones every five seconds
    assert await tombstones() == len(KEYS) - 1
    hosts = [staying, await site.start(1, opened, ahead_s=22 * unit_s)]
    await all_have(hosts, {KEYS[0]: STATES["record"]})

    async def collected():
        return not await tombstones()

    await each(hosts, program.set_clock, 24 * unit_s + 60)
    await until(collected)


@promise("maps", "wrong-clock")
async def test_the_repair_of_a_node_whose_clock_was_days_ahead(site):
    right, wrong = hosts = await site.cluster(2, on_disk)
    expected = dict.fromkeys(KEYS, 4.99)
    await wrong.do(put, list(expected.items()))
    await all_have(hosts, expected)

    async def refusals():
        return (await right.do(program.map_statistics)).refused.get("future", 0)

    async def refused_more():
        return await refusals() > before

    for ahead_s, key in ((72 * HOUR_S, "while wrong"), (0, "after the correction")):
        before = await refusals()
        await wrong.do(program.set_clock, ahead_s)
        await wrong.do(put, [(key, 0)])
        await until(refused_more)
    await until(lambda: any(line[:2] == ("barrel_p2p.clock", "ERROR") for line in wrong.heard["log"]))
    await all_have([right], expected)

    await wrong.stop()
    [maps] = wrong.directory.glob("data/*/maps")
    shutil.rmtree(maps)
    repaired = await site.start(1, on_disk)
    await together([right, repaired])
    await repaired.do(put, [("repaired", 1)])
    await all_have([right, repaired], {**expected, "repaired": 1})
