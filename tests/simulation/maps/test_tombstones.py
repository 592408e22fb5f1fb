"""When the tombstones of a map go, while replicas keep comparing their copies."""

import asyncio

import pytest

from barrel_p2p.maps.disk import MapFile
from barrel_p2p.replication.map_state import HARD_HORIZONS
from harness.replication.past import DAY_S, skip_time
from harness.stories import story

pytestmark = pytest.mark.slow

MINUTE_MS = 60_000


@story
async def test_tombstones_wait_for_the_hard_horizon_only_while_a_node_is_young(world):
    hosts = await world.cluster(3, lease_ms=MINUTE_MS)  # fewer heartbeats save CPU time
    maps = [await host.run(host.node.maps.open, "m", tombstone_ttl_ms=MINUTE_MS) for host in hosts]

    async def tombstones_after(minutes):
        await asyncio.sleep(minutes * 60)
        return {copy.statistics().tombstones for copy in maps}

    await hosts[0].run(maps[0].update, early=1, late=1)
    assert await tombstones_after(1) == {0}
    await hosts[1].run(maps[1].pop, "early")
    assert await tombstones_after(HARD_HORIZONS - 2) == {1}, "writes of former creations may still turn up"
    assert await tombstones_after(2.25) == {0}, "the first collection behind the hard horizon"
    await hosts[1].run(maps[1].pop, "late")
    assert await tombstones_after(8) == {0}, "the next version vectors are enough"
    assert not any(maps)


def tokens(node):
    return node.maps.open("tokens", persist=True)


@pytest.mark.parametrize("end", ["stop", "kill"])
@story
async def test_the_time_in_which_a_node_is_down_does_not_age_its_tombstones(world, end):
    stays, away = await world.cluster(2, tokens)
    await away.run(tokens(away.node).update, leaked="admin", other="reader")
    await away.stop()
    await stays.run(tokens(stays.node).pop, "leaked")
    for _ in range(2):  # Each weekend follows ten hours of work.
        skip_time(world, 10 * 3600)
        await asyncio.sleep(70)
        await (getattr(stays, end)() or asyncio.sleep(0))
        skip_time(world, 2 * DAY_S)
        await stays.start()
    await asyncio.sleep(10)
    await away.start(contact_nodes=[stays.name])
    await asyncio.sleep(10)
    assert list(tokens(stays.node)) == list(tokens(away.node)) == ["other"]

    skip_time(world, 5 * 3600)
    await world.until(lambda: tokens(stays.node).statistics().tombstones == 0, within=10)


@story
async def test_a_file_without_a_note_of_its_downtime_tells_by_its_version_vector(world, monkeypatch):
    monkeypatch.setattr(MapFile, "_downtime_notes", lambda file: [])  # as up to 0.13.0
    host = await world.start("one", tokens)
    await host.run(tokens(host.node).discard, "leaked")
    await host.stop()
    skip_time(world, 2 * DAY_S)
    await host.start()
    await asyncio.sleep(20)
    assert tokens(host.node).statistics().tombstones == 1
