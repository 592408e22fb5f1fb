"""Nodes that start: which cluster they end in, and when they say that they are ready."""

import asyncio

import pytest

from barrel_p2p.membership.joining.file import FILE
from barrel_p2p.membership.joining.machine import GRACE, MAX_FORMER, REMEMBER
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.testing.world import World
from harness.internals import service_of
from harness.logs import warnings_of
from harness.stories import story


def pods(world, count):
    """Hosts on which no node runs yet, so that their ports are closed."""
    hosts = [world.host(f"shop@10.1.0.{number}") for number in range(1, count + 1)]
    return hosts, [host.name for host in hosts]


def together(hosts):
    return all(host.node.members() == sorted(host.name for host in hosts) for host in hosts)


def reached_from(world, host):
    """The nodes to which a path of neighbours leads."""
    found = [host.name]
    for name in found:
        found += [peer for peer in world.hosts[name].node.active_view() if peer not in found]
    return sorted(found)


# --- cold starts ------------------------------------------------------------------------------------------------------


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 21))
def test_six_nodes_are_one_cluster_before_any_is_ready(seed):
    async def cold_start(world):
        hosts, names = pods(world, 6)
        spread = world.rng.choice([0.0, 0.05, 0.5, 3.0])

        async def start(host):
            await asyncio.sleep(world.rng.uniform(0, spread))
            await host.start(contact_nodes=names)
            while not host.node.ready:  # noqa: ASYNC110 - `until` looks too seldom
                await asyncio.sleep(0.002)
            assert host.node.members() == reached_from(world, host) == names

        await asyncio.gather(*map(start, hosts))

    World(seed).play(cold_start, limit=GRACE + 5)


@pytest.mark.slow
@story
async def test_a_node_that_meets_two_clusters_merges_them_before_it_is_ready(world):
    hosts, names = pods(world, 5)
    for pair in (hosts[:2], hosts[2:4]):
        for host in pair:
            await host.start(contact_nodes=[pair[0].name])
    await asyncio.sleep(10)
    last = await hosts[4].start(contact_nodes=[names[1], names[3]])
    await world.until(lambda: last.node.ready, within=2)
    assert reached_from(world, last) == names


@story
async def test_nodes_that_start_in_a_partition_merge_after_it(world):
    hosts, names = pods(world, 4)
    world.partition(hosts[:2], hosts[2:])
    for host in hosts:
        await host.start(contact_nodes=names)
    await world.until(lambda: all(host.node.ready for host in hosts), within=30)
    world.heal()
    await world.until(lambda: together(hosts), within=30)


@story
async def test_a_contact_is_absent_until_it_has_been_a_member(world):
    (first, second, third), names = pods(world, 3)
    await first.start(contact_nodes=names)
    joining = service_of(first.node, JoiningService)
    assert joining.absent_contacts == names[1:]
    await second.start(contact_nodes=names)
    await world.until(lambda: joining.absent_contacts == [third.name])
    second.kill()
    await asyncio.sleep(100)
    assert joining.absent_contacts == [third.name]
    await third.start()
    assert service_of(third.node, JoiningService).absent_contacts == []


# --- contacts that are dead, or of no use -----------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_the_only_living_contact_becomes_ready_and_the_next_one_joins_it(world):
    (first, second, *_), names = pods(world, 4)
    await first.start(contact_nodes=names)
    await asyncio.sleep(GRACE - 0.1)
    assert not first.node.ready
    await world.until(lambda: first.node.ready, within=1)
    await asyncio.sleep(100)
    await second.start(contact_nodes=names)
    await world.until(lambda: second.node.ready, within=GRACE + 1)
    assert together([first, second])


@pytest.mark.slow
@story
async def test_a_node_that_is_no_contact_begins_no_cluster(world):
    (node, *_), names = pods(world, 3)
    await node.start(contact_nodes=names[1:])
    await asyncio.sleep(2 * REMEMBER)
    assert not node.node.ready


@pytest.mark.slow
@story
async def test_a_contact_that_may_be_cut_off_is_not_ready_alone(world):
    (new, old, _), names = pods(world, 3)
    await old.start(contact_nodes=names)
    world.cut(new, old)
    await new.start(contact_nodes=names)
    await asyncio.sleep(2 * REMEMBER)
    assert not new.node.ready
    world.heal()
    await world.until(lambda: new.node.ready)
    assert old.name in new.node.members()


@pytest.mark.slow
@story
async def test_a_wrong_cookie_stops_only_the_node_that_has_it(world):
    (first, wrong, repaired, _), names = pods(world, 4)
    await first.start(contact_nodes=names, cookie="right")
    await world.until(lambda: first.node.ready)
    await wrong.start(contact_nodes=names, cookie="wrong")
    await repaired.start(contact_nodes=names, cookie="right")
    await asyncio.sleep(100)
    assert repaired.node.ready
    assert not wrong.node.ready


@story
async def test_a_contact_that_has_left_stays_out_and_holds_nobody_up(world):
    first, gone = await world.cluster(2)
    await gone.run(gone.node.leave)
    await world.until(lambda: first.node.members() == [first.name])
    new = await world.start("new", contact_nodes=[first.name, gone.name])
    await world.until(lambda: new.node.ready, within=30)
    await asyncio.sleep(30)
    assert together([first, new])
    assert not gone.node.active_view()


@story
async def test_a_client_does_not_wait_for_a_silent_contact(world):
    hosts = await world.cluster(3)
    (silent,), _ = pods(world, 1)
    silent.power_off()
    client = await world.client(contact_nodes=[silent.name, *(host.name for host in hosts)])
    assert client.node.ready


# --- a seed that restarts ---------------------------------------------------------------------------------------------


async def seed_that_was_away(world, size=3):
    """The others have given up on the seed, and try it only every few minutes."""
    hosts = await world.cluster(size, contact_retry_ms=300_000)
    await asyncio.sleep(3)
    hosts[0].kill()
    await asyncio.sleep(500)
    return hosts


@pytest.mark.slow
@story
async def test_a_restarted_seed_is_back_in_its_cluster_when_it_is_ready(world):
    hosts = seed, *_ = await seed_that_was_away(world)
    await seed.start()
    assert not seed.node.ready
    await world.until(lambda: seed.node.ready, within=1)
    assert seed.node.members() == sorted(host.name for host in hosts)


@pytest.mark.slow
@story
async def test_a_new_node_does_not_keep_a_restarted_seed_from_its_cluster(world):
    hosts = seed, *others = await seed_that_was_away(world)
    world.partition([seed, new := world.host("new")], others)
    await seed.start()
    await new.start(contact_nodes=[seed.name])
    await world.until(lambda: seed.node.ready, within=10)
    world.heal()
    await world.until(lambda: together([*hosts, new]), within=10)


@pytest.mark.slow
@story
async def test_a_seed_whose_members_are_gone_is_ready_and_forgets_them(world):
    seed, killed, off = await seed_that_was_away(world)
    killed.kill()
    off.power_off()
    await seed.start()
    await world.until(lambda: seed.node.ready, within=10)
    await asyncio.sleep(REMEMBER + 5)
    assert FILE not in seed.disk.backup()
    assert not [line for line in warnings_of(world) if line.node == seed.name]
    await seed.restart()
    assert seed.node.ready


@pytest.mark.slow
@story
async def test_a_seed_that_was_cut_off_still_remembers(world):
    hosts = seed, *_ = await world.cluster(3, contact_retry_ms=300_000)
    seed.unplug()
    await asyncio.sleep(REMEMBER / 2)
    await seed.stop()
    seed.plug_in()
    await seed.start()
    await world.until(lambda: together(hosts), within=2)


@story
async def test_a_seed_that_has_left_looks_for_nobody_after_a_restart(world):
    seed, _ = await world.cluster(2)
    await world.until(lambda: FILE in seed.disk.backup())
    await seed.run(seed.node.leave)
    await seed.restart()
    assert seed.node.ready
    assert FILE not in seed.disk.backup()


@story
async def test_only_a_seed_keeps_a_file_and_clients_are_not_in_it(world):
    seed = await world.start("seed")
    await world.client(contact_nodes=[seed.name])
    await asyncio.sleep(3)
    assert not seed.disk.backup()
    by_option, by_call = await world.start("by_option", contact_nodes=[seed.name]), await world.start("by_call")
    await by_call.run(by_call.node.join, seed.name)
    await asyncio.sleep(3)
    assert [FILE in host.disk.backup() for host in (seed, by_option, by_call)] == [True, False, False]


@pytest.mark.slow
@story
async def test_a_seed_remembers_the_living_among_many_members(world):
    seed, stays = await world.cluster(2, contact_retry_ms=300_000)
    for number in range(2 * MAX_FORMER):
        passing = await world.start(f"passing{number}", contact_nodes=[seed.name])
        await asyncio.sleep(0.5)
        await passing.stop()
    await seed.stop()
    content = seed.disk.backup()[FILE]
    assert stays.name.encode() in content
    assert b"passing0@" not in content


@story
async def test_a_full_disk_costs_a_seed_only_its_memory(world):
    world.host("n1").disk.full = True
    hosts = seed, _ = await world.cluster(2)
    await asyncio.sleep(3)
    await seed.restart()
    assert seed.node.ready
    await world.until(lambda: together(hosts))
