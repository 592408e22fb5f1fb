"""Damaged and missing copies are restored without a call to their keys."""

import asyncio

from barrel_p2p import call, entity
from barrel_p2p.storage.embedded.repair import INTERVAL_S
from harness.storage.histories import KIND, app, is_settled
from harness.stories import story

DAMAGES = ["data = data || x'00'", "version = x'7f' || substr(version, 2)", "promise = promise + 64", "seal = seal + 1"]


def file_of(host):
    return host.disk.open[f"entities/{KIND}.db"]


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
