"""Damaged and missing copies are restored without a call to their keys."""

import asyncio

import pytest

from barrel_p2p import StateUnavailable, call, entity
from barrel_p2p.entities.keys import Key
from barrel_p2p.storage.embedded import repair
from barrel_p2p.storage.embedded.repair import INTERVAL_S
from barrel_p2p.storage.embedded.roster import plan
from harness.storage.histories import KIND, app, file_of, is_settled, store_of
from harness.stories import story

pytestmark = pytest.mark.slow

DAMAGES = ["data = data || x'00'", "version = x'7f' || substr(version, 2)", "promise = promise + 64", "seal = seal + 1"]
BEYOND_RECOGNITION = "seal = seal + 1, sum = sum + 2"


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
    await asyncio.sleep(1)  # The first save makes the other two compare their files.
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
    file_of(damaged).execute(f"UPDATE states SET {BEYOND_RECOGNITION}")
    await wiped.start()
    await world.until(lambda: is_settled(hosts))
    with pytest.raises(StateUnavailable, match="damaged"):  # the one whole copy may have missed a save
        await first.run(call, entity(KIND, "ann"), None, 20)


async def damage_beside_a_dead_replica(world):
    first, damaged, away = hosts = await three_hosts(world)
    for key in ("ann", "bob"):
        await first.run(call, entity(KIND, key), "tea", 20)
    await asyncio.sleep(10)
    away.power_off()
    file_of(damaged).execute(f"UPDATE states SET {BEYOND_RECOGNITION} WHERE id = ?", Key("ann").row())
    return hosts


@story
async def test_a_new_host_replaces_a_replica_that_stays_dead_and_only_the_damaged_key_is_refused(world, monkeypatch):
    monkeypatch.setattr(plan, "GONE_S", 40.0)
    first, damaged, away = await damage_beside_a_dead_replica(world)
    await asyncio.sleep(12)
    new = await world.start("new", app, contact_nodes=[first.name])
    await asyncio.sleep(33)
    warnings = [line for line in world.log if "'ann') is damaged" in line.text and f"Start {away.name}" in line.text]
    assert [line.node for line in warnings].count(first.name) == 1
    assert any(f"{new.name} is not ready" in line.text for line in warnings)
    await world.until(lambda: is_settled([first, damaged, new]) and new.node.ready, within=30)
    assert await new.run(call, entity(KIND, "bob"), "milk", 20) == ["tea", "milk"]
    with pytest.raises(StateUnavailable, match="damaged"):
        await new.run(call, entity(KIND, "ann"), None, 20)


@story
async def test_a_long_outage_costs_no_damaged_key_while_no_host_joins_or_leaves(world):
    first, _, away = hosts = await damage_beside_a_dead_replica(world)
    await asyncio.sleep(plan.GONE_S + 30)
    assert await first.run(call, entity(KIND, "bob"), "milk", 20) == ["tea", "milk"]
    await away.start()
    await world.until(lambda: is_settled(hosts))
    assert await away.run(call, entity(KIND, "ann"), None, 20) == ["tea"]


async def damage_one_of_two(world, damages):
    damaged, whole = hosts = await world.cluster(2, app)
    await world.until(lambda: is_settled(hosts))
    for key in range(len(damages)):
        await whole.run(call, entity(KIND, key), "tea", 20)
    await asyncio.sleep(10)
    for damage, row in zip(damages, rows(damaged), strict=True):
        file_of(damaged).execute(f"UPDATE states SET {damage} WHERE id = ?", row[0])
    return hosts


@story
async def test_the_last_voter_mends_its_rows_before_the_other_one_has_stopped(world):
    damaged, whole = await damage_one_of_two(world, DAMAGES)
    await whole.stop()
    for key in range(len(DAMAGES)):
        assert await damaged.run(call, entity(KIND, key), None, 20) == ["tea"]


@story
async def test_a_killed_host_brings_back_a_state_that_is_damaged_on_the_survivor(world):
    damaged, whole = hosts = await damage_one_of_two(world, DAMAGES)
    whole.kill()
    await world.until(lambda: is_settled([damaged]))
    await whole.start()
    await world.until(lambda: is_settled(hosts))
    for key in range(len(DAMAGES)):
        assert await damaged.run(call, entity(KIND, key), None, 20) == ["tea"]


@pytest.mark.parametrize("damage", DAMAGES)
@story
async def test_a_killed_host_does_not_bring_back_a_state_that_the_survivor_has_replaced(world, damage):
    survivor, outdated = hosts = await damage_one_of_two(world, [])
    await survivor.run(call, entity(KIND, "ann"), "tea", 20)
    outdated.kill()
    await world.until(lambda: is_settled([survivor]))
    await survivor.run(call, entity(KIND, "ann"), "milk", 20)
    await asyncio.sleep(10)
    file_of(survivor).execute(f"UPDATE states SET {damage}")
    await outdated.start()
    await world.until(lambda: is_settled(hosts))
    with pytest.raises(StateUnavailable, match="damaged"):
        await outdated.run(call, entity(KIND, "ann"), None, 20)


@story
async def test_a_connected_replica_gets_a_missed_write_by_the_comparison_in_the_background(world):
    first, behind, _ = await three_hosts(world)
    await first.run(call, entity(KIND, "ann"), "tea", 20)
    await asyncio.sleep(10)
    file_of(behind).execute("DELETE FROM states")
    await asyncio.sleep(1.2 * INTERVAL_S)
    assert rows(behind) == rows(first) != []


@story
async def test_every_row_is_read_again_and_again(world, monkeypatch):
    """Digests don't cover the bytes of a state, so only reading finds this damage."""
    monkeypatch.setattr(repair, "INTERVAL_S", 2.0)
    first, damaged, _ = await three_hosts(world)
    await first.run(call, entity(KIND, "ann"), "tea", 20)
    for _ in range(2):
        await asyncio.sleep(10)
        file_of(damaged).execute(f"UPDATE states SET {DAMAGES[0]}")
        await world.until(lambda: rows(damaged) == rows(first), within=1.3 * 2.0 * repair.SCRUB_EVERY)


@story
async def test_a_request_without_a_majority_names_the_replica_whose_disk_is_full(world):
    first, full, away = await three_hosts(world)
    claim, _ = await first.run(store_of(first).take, KIND, b"key")
    away.power_off()
    full.disk.full = True
    with pytest.raises(StateUnavailable, match=rf"{full.name} \(could not write"):
        await first.run(store_of(first).write, claim, b"tea")
