"""Damaged and missing copies are restored without a call to their keys."""

import asyncio

import pytest

from barrel_p2p import StateUnavailable, call, entity
from barrel_p2p.storage.embedded.repair import INTERVAL_S
from harness.storage.histories import KIND, app, file_of, is_settled
from harness.stories import story

DAMAGES = ["data = data || x'00'", "version = x'7f' || substr(version, 2)", "promise = promise + 64", "seal = seal + 1"]


def rows(host):
    return file_of(host).execute("SELECT * FROM states ORDER BY id")


def gauge(host, name):
    return host.node.statistics().metrics[f"barrel_p2p.entities.{name}"].value


async def three_hosts(world):
    hosts = await world.cluster(3, app)
    await world.until(lambda: is_settled(hosts))
    return hosts


@story
async def test_cold_rows_are_read_and_restored_in_the_background(world):
    first, damaged, _ = await three_hosts(world)
    for key in range(len(DAMAGES)):
        await first.run(call, entity(KIND, key), "tea", 20)
    await asyncio.sleep(10)
    whole = rows(first)
    for damage, row in zip(DAMAGES, whole, strict=True):
        file_of(damaged).execute(f"UPDATE states SET {damage} WHERE id = ?", row[0])
    await asyncio.sleep(1.3 * INTERVAL_S)
    assert rows(damaged) == rows(first) == whole
    assert any("damaged rows" in line.text for line in world.log) and gauge(damaged, "rows.damaged") == 0


@story
async def test_a_host_lags_while_it_is_away_and_has_caught_up_when_it_is_ready(world):
    first, _, away = await three_hosts(world)
    away.kill()
    await asyncio.sleep(15)
    await first.run(call, entity(KIND, "ann"), "tea", 20)
    assert gauge(first, "replicas.lagging") == 1
    await away.start()
    await world.until(lambda: away.node.ready)
    assert rows(away) == rows(first) != []
    assert gauge(away, "replicas.lagging") == 0


@story
async def test_a_change_of_the_roster_waits_for_the_replica_that_can_outvote_a_damaged_row(world):
    first, damaged, away = hosts = await three_hosts(world)
    await first.run(call, entity(KIND, "ann"), "tea", 20)
    await asyncio.sleep(10)
    whole = rows(first)
    away.kill()
    file_of(damaged).execute("UPDATE states SET seal = seal + 1")
    new = await world.start("new", app, contact_nodes=[first.name])
    await asyncio.sleep(30)
    assert rows(first) == whole
    assert await first.run(call, entity(KIND, "bob"), "milk", 20) == ["milk"]
    await away.start()
    await world.until(lambda: is_settled([*hosts, new]))
    assert await new.run(call, entity(KIND, "ann"), None, 20) == ["tea"]


@story
async def test_a_change_of_the_roster_does_not_wait_for_a_wiped_replica(world):
    first, damaged, wiped = hosts = await three_hosts(world)
    await first.run(call, entity(KIND, "ann"), "tea", 20)
    await asyncio.sleep(10)
    wiped.kill()
    wiped.disk.wipe()
    file_of(damaged).execute("UPDATE states SET seal = seal + 1")
    await wiped.start()
    await world.until(lambda: is_settled(hosts))
    with pytest.raises(StateUnavailable, match="damaged"):  # the one whole copy may have missed a save
        await first.run(call, entity(KIND, "ann"), None, 20)
