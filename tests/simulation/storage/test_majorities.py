"""A healthy majority goes on, and a node that can't go on says why."""

import asyncio

import pytest

from barrel_p2p import StateUnavailable
from barrel_p2p.storage.embedded.roster.plan import GONE_S
from harness.logs import logged
from harness.storage.histories import KIND, LEASE, is_settled, roster_of
from harness.stories import story
from simulation.storage.test_roster import KEYS, ask, hosts_of, lines, settled

pytestmark = pytest.mark.slow

BEFORE = [["before"]] * len(KEYS)


@story
async def test_one_zone_of_three_may_fail(world):
    first = await world.start("n0", lines(), zone="a")
    others = [await world.start(f"n{n}", lines(), zone="abc"[n // 3], contact_nodes=[first.name]) for n in range(1, 8)]
    await settled(world, [first, *others])
    zones = roster_of(first).present.zones_by_id()
    assert all(
        sorted(map([zones[one] for one in group].count, "abc")) == [1, 2, 2]
        for group in roster_of(first).present.groups()
    )
    await ask(first, "before")
    for host in others[2:5]:
        host.power_off()
    await asyncio.sleep(LEASE + 3)
    assert await ask(first, None) == BEFORE


@pytest.mark.costly
@story
async def test_a_partition_without_a_majority_blocks_only_its_own_keys(world):
    keys = [f"customer-{number}" for number in range(40)]
    hosts = await hosts_of(world, 7)
    first, dead = hosts[0], hosts[4:]
    await ask(first, "before", keys)
    for host in dead:
        host.power_off()
    await asyncio.sleep(LEASE + 3)
    new = await world.start("new", lines(), contact_nodes=[first.name])
    await world.until(lambda: new.node.ready and is_settled([*hosts[:4], new]))
    answers = await ask(first, None, keys, timeout=5)
    stranded = dict(roster_of(first).present.stranded)
    missing = [str(answer).partition("Missing")[2] for answer in answers if answer != ["before"]]
    assert 0 < len(missing) < len(keys) and all(host.name in text for host in dead for text in missing)
    assert 0 < len(stranded) < 128
    await dead[0].start()
    await settled(world, [*hosts[:5], new])
    assert not roster_of(first).present.stranded
    assert await ask(first, None, keys) == [["before"]] * len(keys)


@story
async def test_one_of_three_keeps_its_vote_through_a_graceful_stop(world):
    steady, failing, rebooted = await hosts_of(world, 3)
    await ask(steady, "before")
    await rebooted.stop()
    failing.power_off()
    await rebooted.start()
    await asyncio.sleep(LEASE + 3)
    assert await ask(steady, None) == BEFORE


@story
async def test_three_hosts_scale_down_to_one(world):
    last, *others = await hosts_of(world, 3)
    await ask(last, "before")
    for host in others:
        await host.stop()
    assert is_settled([last]) and await ask(last, None, timeout=5) == BEFORE


@story
async def test_three_hosts_that_stop_together_stay_three_voters(world):
    hosts = await hosts_of(world, 3)
    await ask(hosts[0], "before")
    await asyncio.gather(*(host.stop() for host in hosts))
    for host in hosts[:2]:
        await host.start()
    assert await ask(hosts[0], None) == BEFORE and len(roster_of(hosts[0]).present.members) == 3


@story
async def test_hosts_with_slow_disks_admit_another(world):
    hosts = await hosts_of(world, 3)
    await ask(hosts[0], "before")
    for host in (*hosts, new := world.host("new")):
        host.disk.delay = 2.5
    await new.start(lines(), contact_nodes=[hosts[0].name])
    await world.until(lambda: new.node.ready, 300)


@story
async def test_a_busy_host_of_two_goes_on_after_the_other_has_stopped(world):
    busy, leaving = await hosts_of(world, 2)
    await ask(busy, "before")
    busy.block(15)
    await leaving.stop()
    await asyncio.sleep(15)
    assert await ask(busy, None) == BEFORE


@story
async def test_a_host_that_has_missed_several_rosters_is_no_donor(world):
    steady, away = await hosts_of(world, 2)
    await ask(steady, "before")
    away.kill()
    other = await world.start("other", lines(), contact_nodes=[steady.name])
    await settled(world, [steady, other])
    other.kill()
    await asyncio.sleep(3)
    await away.start()
    await settled(world, [steady, away])
    assert await ask(away, None) == BEFORE and not logged(world, "another roster")


@story
async def test_a_node_that_stays_unready_names_the_node_that_lacks_the_kind(world):
    holder, other = await hosts_of(world, 2)
    await ask(holder, "before")
    await other.stop()
    await holder.stop()
    await holder.start(lambda node: None)
    await other.start()
    await asyncio.sleep(35)
    (line,) = logged(world, "is not ready")
    assert KIND in line and f"{holder.name} (it runs, but its program has to register the kind)" in line


@story
async def test_a_full_disk_blocks_nobody_if_its_host_has_missed_several_rosters_and_has_nothing_new(world):
    steady, away = await hosts_of(world, 2)
    await ask(steady, "before")
    missed = {roster_of(away).id}
    away.kill()
    for name in ("second", "third"):
        other = await world.start(name, lines(), contact_nodes=[steady.name])
        await settled(world, [steady, other])
        missed.add(roster_of(steady).id)
        other.kill()
        await world.until(lambda: is_settled([steady]))
    assert len(missed | {roster_of(steady).id}) == 4
    await asyncio.sleep(LEASE + 3)  # a host that starts waits for the leases of the dead
    await away.start()
    away.disk.full = True
    await world.until(lambda: roster_of(away) == roster_of(steady))
    await asyncio.sleep(2)
    assert await ask(steady, "after", timeout=5) == [["before", "after"]] * len(KEYS)
    away.disk.full = False
    await world.until(lambda: roster_of(steady).next is not None)
    assert roster_of(steady).donors == ()


@story
async def test_the_metrics_count_the_voters_that_are_up_and_missing(world):
    first, _, away = hosts = await hosts_of(world, 3)

    def voters():
        return first.node.statistics().metrics["barrel_p2p.entities.voters"].series

    assert voters() == {(KIND, "up"): 3, (KIND, "missing"): 0}
    away.power_off()
    await asyncio.sleep(LEASE + 3)
    assert voters() == {(KIND, "up"): 2, (KIND, "missing"): 1}
    await away.start()
    await settled(world, hosts)
    assert voters() == {(KIND, "up"): 3, (KIND, "missing"): 0}


@story
async def test_a_dead_voter_stays_for_five_minutes(world):
    *others, dead = await hosts_of(world, 4)
    dead.kill()
    await asyncio.sleep(GONE_S - LEASE)
    assert len(roster_of(others[0]).present.members) == 4
    await world.until(lambda: is_settled(others), 3 * LEASE)


@story
async def test_by_default_the_replicas_spread_over_the_host_parts_of_the_names(world):
    names = [f"n{number}@10.0.0.{number // 2 + 1}" for number in range(6)]
    hosts = [await world.start(names[0], lines(), listen_port=4433)]
    hosts += [await world.start(name, lines(), contact_nodes=names[:1]) for name in names[1:]]
    await settled(world, hosts)
    assert sorted(roster_of(hosts[0]).present.zones) == [name.partition("@")[2] for name in names]


@story
async def test_a_minority_blames_its_store_whenever_a_call_times_out(world):
    """A start retries, and is then missing from one report of the keys that wait."""
    alone, *others = await hosts_of(world, 3)
    await ask(alone, "before")
    world.partition([alone], others)
    await asyncio.sleep(LEASE + 3)
    calls = []
    for key in range(5):
        timeouts = [LEASE + 5 + step / 10 for step in range(40)]
        calls += [asyncio.ensure_future(ask(alone, None, [f"new-{key}"], timeout)) for timeout in timeouts]
        await asyncio.sleep(0.6)
    assert {type(answer) for (answer,) in await asyncio.gather(*calls)} == {StateUnavailable}
