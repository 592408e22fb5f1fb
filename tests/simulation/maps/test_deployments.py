"""A deployment changes no data. ``test_deployment_histories`` combines these situations at random."""

import asyncio

import pytest

from barrel_p2p.copies.user_replica import PREFIX
from barrel_p2p.replication.driver import STOP_PEER_TIMEOUT_S
from barrel_p2p.replication.pulls import NEARLY_EMPTY
from harness.replication.replicas import Tally
from harness.stories import story

HOUR_S = 3600


def opener(**options):
    return lambda node: node.maps.open("m", **options)


def copy_of(host):
    return host.node.maps.open("m")


async def put(host, **values):
    await host.run(copy_of(host).update, values)


async def start_all(world, program, names="abc"):
    hosts = [world.host(name) for name in names]
    for host in hosts:
        await host.start(program, contact_nodes=[host.name for host in hosts[:2]])
    await world.until(lambda: all(host.node.ready and len(host.node.members()) == len(hosts) for host in hosts))
    return hosts


async def deploy(world, hosts, program):
    for host in hosts:
        await host.stop()
        await host.start(program)
        await world.until(host.node.nodes)
        await asyncio.sleep(3)


async def skip_hours(world, hours):
    await asyncio.sleep(1)
    for host in world.hosts.values():
        host.jump_clock(hours * HOUR_S)
    await asyncio.sleep(8)


# --- removals ---------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(("hours", "keys_at_start"), [(0, 1), (0, NEARLY_EMPTY), (20, 0)])
@story
async def test_a_removal_outlives_the_nodes_that_saw_it(world, hours, keys_at_start):
    tokens = {f"token {number}": "admin" for number in range(20)}
    *present, away = hosts = await start_all(world, opener())
    await put(present[0], **tokens)
    await asyncio.sleep(1)
    away.unplug()
    await present[0].run(copy_of(present[0]).clear)
    await skip_hours(world, hours)
    await deploy(world, present, lambda node: node.maps.open("m").update(dict.fromkeys(range(keys_at_start))))
    assert [copy_of(host).statistics().tombstones for host in present] == [20, 20]
    away.plug_in()
    await world.until(lambda: all(len(copy_of(host)) == keys_at_start for host in hosts))


@story
async def test_a_restarted_node_without_contacts_gets_the_removals_too(world):
    seed, other = await world.cluster(2, opener())
    await put(other, kept=1)
    for key in range(20):
        await other.run(copy_of(other).discard, key)
    await deploy(world, [seed], lambda node: node.maps.open("m").update(health=1))
    assert copy_of(seed).statistics().tombstones == 20


@pytest.mark.parametrize(("removals", "warnings"), [(25, 0), (60, 1)])
@story
async def test_a_map_warns_once_if_it_must_forget_removals_early(world, removals, warnings):
    host = await world.start("a", opener(max_entries=100))
    for key in range(removals):
        await host.run(copy_of(host).discard, key)
        await asyncio.sleep(0.5)
    await skip_hours(world, 25)
    assert sum("higher max_entries" in line.text for line in world.log) == warnings


# --- own writes -------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("hours", [0, 60])
@story
async def test_an_old_file_erases_no_later_write(world, hours):
    hosts = await start_all(world, opener(persist=True))
    await deploy(world, hosts, opener())
    await skip_hours(world, 1)
    for host in hosts:
        await put(host, **{host.name: 1})
    await skip_hours(world, hours)
    await deploy(world, hosts, opener(persist=True))
    assert [len(copy_of(host)) for host in hosts] == [3, 3, 3]


@pytest.mark.slow
@story
async def test_a_restored_node_may_restart_before_it_has_caught_up(world):
    *_, restored = hosts = await start_all(world, opener(persist=True))
    backup = restored.disk.backup()
    await skip_hours(world, 1)
    await put(restored, later=1)
    await skip_hours(world, 1)
    await restored.stop()
    restored.disk.restore(backup)
    restored.unplug()
    await restored.start()
    await restored.restart()
    restored.plug_in()
    await world.until(lambda: all("later" in copy_of(host) for host in hosts))


@pytest.mark.slow
@pytest.mark.parametrize("persist", [False, True])
@story
async def test_a_write_at_the_start_stays_although_the_former_run_followed_a_fast_clock(world, persist):
    fast, other, writer = hosts = await start_all(world, opener(persist=persist))
    fast.jump_clock(40)
    await put(fast, ahead=1)
    await deploy(world, [other, fast], opener(persist=persist))  # New neighbours exchange version vectors.
    await deploy(world, [writer], lambda node: node.maps.open("m", persist=persist).update(early=1))
    assert [dict(copy_of(host)) for host in hosts] == [{"ahead": 1, "early": 1}] * 3


# --- prune_on_peer_down -----------------------------------------------------------------------------------------------


def list_itself(node, **options):
    node.maps.open("m", prune_on_peer_down=True, **options)[node.name] = 8080


@pytest.mark.slow
@story
async def test_no_copy_brings_the_keys_of_a_dead_writer_back(world):
    keeper = await world.start("keeper", opener())
    stays, ends = [await world.start(name, list_itself, contact_nodes=[keeper.name]) for name in ("stays", "ends")]
    await world.until(lambda: len(copy_of(stays)) == 2)
    await ends.stop()
    await asyncio.sleep(1)
    newcomer = await world.start("newcomer", list_itself, contact_nodes=[keeper.name])
    await asyncio.sleep(12)
    for _ in range(10):
        assert set(copy_of(stays)) == set(copy_of(newcomer)) == {stays.name, newcomer.name}
        await asyncio.sleep(5)


@pytest.mark.slow
@story
async def test_pruned_keys_return_with_their_writer(world):
    first, _, away = hosts = await start_all(world, lambda node: list_itself(node, anti_entropy_ms=0))
    await asyncio.sleep(5)
    away.unplug()
    await world.until(lambda: (len(copy_of(first)), len(copy_of(away))) == (2, 1))
    away.plug_in()
    await world.until(lambda: all(len(copy_of(host)) == 3 for host in hosts))


@story
async def test_a_file_keeps_no_keys_of_a_writer_that_has_died_meanwhile(world):
    first, second = await world.cluster(2, lambda node: list_itself(node, persist=True))
    await world.until(lambda: len(copy_of(first)) == 2)
    await first.stop()
    await second.stop()
    await first.start()
    await world.until(lambda: list(copy_of(first)) == [first.name])


def prunes(node, **options):
    return node.maps.open("m", prune_on_peer_down=True, **options)


async def restart_within_the_lease(world, persist, app):
    """Return the watcher, which has seen a key of the first run, and one that it has also written."""
    watcher, writer = await world.cluster(2, lambda node: prunes(node, persist=persist))
    await watcher.run(copy_of(watcher).update, shared=1)
    await world.until(lambda: "shared" in copy_of(writer))
    await writer.run(copy_of(writer).update, shared=2, online=3)
    await world.until(lambda: "online" in copy_of(watcher))
    writer.kill()
    await writer.start(app, contact_nodes=[watcher.name])
    return watcher, writer


@pytest.mark.parametrize("persist", [False, True])
@story
async def test_the_keys_of_an_ended_run_go_unless_its_file_has_them(world, persist):
    hosts = await restart_within_the_lease(world, persist, lambda node: prunes(node, persist=persist).update(new=4))
    expected = {"shared": 2, "new": 4} | ({"online": 3} if persist else {})
    await asyncio.sleep(2)
    for _ in range(3):
        assert [dict(copy_of(host)) for host in hosts] == [expected] * 2
        await asyncio.sleep(7)


@pytest.mark.parametrize("persist", [False, True])
@story
async def test_they_also_go_while_the_new_run_does_not_open_the_map(world, persist):
    watcher, writer = await restart_within_the_lease(world, persist, lambda node: None)
    await world.until(lambda: dict(copy_of(watcher)) == {"shared": 2}, within=15)
    await writer.run(lambda: prunes(writer.node, persist=persist).update(new=4))
    expected = {"shared": 2, "new": 4} | ({"online": 3} if persist else {})
    await world.until(lambda: dict(copy_of(watcher)) == expected, within=5)


@pytest.mark.slow
@story
async def test_a_run_that_opens_a_map_again_keeps_its_keys(world):
    _, writer = hosts = await world.cluster(2, list_itself)
    await asyncio.sleep(1)
    await writer.run(writer.node.maps.close, "m")
    await asyncio.sleep(12)
    await writer.run(prunes, writer.node)
    await asyncio.sleep(2)
    assert [len(copy_of(host)) for host in hosts] == [2, 2]


# --- a program's own CRDT ---------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_crdt_finds_a_copy_that_is_no_neighbour(world):
    *others, first = await world.cluster(6, active_size=3)
    await asyncio.sleep(5)
    neighbours = first.node.gossip.eager + first.node.gossip.lazy
    second = next(host for host in others if host.name not in neighbours)
    here = await first.run(first.node.replicate, "visits", Tally())
    await first.run(here.write, 1)
    for name in ("visits", PREFIX + "visits"):  # No map is mistaken for it.
        await first.run(first.node.maps.open, name)
        await first.run(first.node.maps.close, name)
    await asyncio.sleep(2)
    there = await second.run(second.node.replicate, "visits", Tally())
    await world.until(lambda: there.state == {1: 1}, within=5)


@story
async def test_a_reader_of_a_crdt_stops_without_a_hand_over(world):
    writer, reader = await world.cluster(2)
    visits = await writer.run(writer.node.replicate, "visits", Tally())
    await reader.run(reader.node.replicate, "visits", Tally())
    await writer.run(visits.write, 1)
    await asyncio.sleep(70)
    writer.power_off()
    began = world.now
    await reader.stop()
    assert world.now - began < 1
    assert not any("may lack" in line.text for line in world.log)


@pytest.mark.parametrize("writer", [0, 1], ids=["seed", "joiner"])
@story
async def test_a_stop_waits_only_once_for_a_silent_copy(world, writer):
    hosts = await world.cluster(2)
    copies = [await host.run(host.node.replicate, "visits", Tally()) for host in hosts]
    await hosts[writer].run(copies[writer].write, 1)
    await asyncio.sleep(5)
    hosts[1 - writer].power_off()
    began = world.now
    await hosts[writer].stop()
    assert world.now - began < STOP_PEER_TIMEOUT_S + 1
