"""The rows of past members keep removed values away, and are written to disk only when they change."""

import asyncio

import pytest

from barrel_p2p.maps.disk import TICK_S
from barrel_p2p.maps.vector_notes import DAY_NOTES
from barrel_p2p.testing.world import World
from harness.replication.past import DAY_S, count_disk_writes, give_past, new_host, skip_time, states_with_past
from harness.samples import seeds
from harness.stories import story

TIDY_AND_ROUND_S = 8


async def shop(node):
    await node.maps.open("m", persist=True).synced()


def copy_of(host):
    return host.node.maps.open("m", persist=True)


def past_rows(host):
    return [
        sorted(row for row in state.seen.items() if row[0] != host.name) for state in states_with_past(host).values()
    ]


async def replace(world, host):
    heir = await new_host(world, f"pod-{len(world.hosts)}").start(shop, contact_nodes=[host.name])
    await asyncio.sleep(1)  # for the first round
    await host.stop()
    return heir


async def restart(world, host):
    return await host.restart(contact_nodes=())


async def crash(world, host):
    await asyncio.sleep(TICK_S)  # What a node has just learned may be lost with it.
    host.kill()
    return await host.start(contact_nodes=())


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(4, first=1, for_release=100))
def test_a_member_that_was_away_for_a_month_brings_no_removed_key_back(seed):
    async def month(world):
        writer = await world.start("writer", shop)
        await writer.run(copy_of(writer).update, removed=1, kept=2)
        present = await world.start("present", shop, contact_nodes=[writer.name])
        away = await world.start("away", shop, contact_nodes=[writer.name])
        await asyncio.sleep(TIDY_AND_ROUND_S)
        await away.stop()
        await writer.stop()
        await present.run(copy_of(present).discard, "removed")
        for event in world.rng.sample([replace, restart, crash, world.rng.choice([replace, crash])], k=4):
            skip_time(world, 8 * DAY_S)
            await asyncio.sleep(TIDY_AND_ROUND_S)
            present = await event(world, present)
        assert copy_of(present).statistics().tombstones == 0

        await away.start(contact_nodes=[present.name])
        await world.until(lambda: "removed" not in copy_of(away))
        assert dict(copy_of(present)) == dict(copy_of(away)) == {"kept": 2}

    World(seed).play(month)


@story
async def test_a_file_gets_only_the_days_that_have_changed(world, monkeypatch):
    host = await world.start("shop", shop)
    give_past([host], 50)
    await asyncio.sleep(2 * TICK_S)  # The host's clock may be slower than that of the story.
    writes = count_disk_writes(monkeypatch)

    async def days_written():
        writes.clear()
        await asyncio.sleep(3 * TICK_S)
        return sum(name.startswith(DAY_NOTES) for name, _ in writes)

    assert await days_written() == 0
    assert max(size for _, size in writes) < 200, "the node's own row"
    pod, _, heard = past_rows(host)[0][0]
    for state in states_with_past(host).values():
        state.seen.meet(pod, heard + 1)
    assert await days_written() == 1


@story
async def test_the_past_survives_a_crash_after_a_time_with_a_full_disk(world):
    host = await world.start("shop", shop)
    host.disk.full = True
    give_past([host], 50)
    await asyncio.sleep(TICK_S)
    host.disk.full = False
    before = states_with_past(host)["barrel_p2p_map_replica$m"].seen.past.checksum
    await crash(world, host)
    assert states_with_past(host)["barrel_p2p_map_replica$m"].seen.past.checksum == before != 0


@story
async def test_no_past_row_counts_after_a_power_failure(world):
    """The file may then lack values that the rows cover."""
    host = await world.start("shop", shop)
    give_past([host], 50)
    await asyncio.sleep(TICK_S)
    for database in host.disk.open.values():
        database.flush()
    host.power_off()
    await host.start()
    assert not any(past_rows(host))
    await crash(world, host)
    assert not any(past_rows(host))
