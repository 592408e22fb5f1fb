"""Situations of ordinary operation in which states and reminders are at risk, with default options."""

import asyncio

import pytest

from barrel_p2p import GenServer, call, entity, receive, spawn
from harness.stories import story

pytestmark = pytest.mark.slow

KEYS = [f"user-{number}" for number in range(30)]


class Diary(GenServer):
    async def init(self, key, state=None):
        self.lines = state or []

    async def handle_call(self, request, from_):
        match request:
            case ("write", line, seconds):
                await asyncio.sleep(seconds)
                self.lines.append(line)
                await self.save(self.lines)
        return self.lines


def diaries(**options):
    return lambda node: node.entities.register("diary", Diary, **options)


async def hosts_of_diaries(world, size=3, **options):
    """Hosts that share the keys."""
    hosts = await world.cluster(size, diaries(**options))
    await world.until(lambda: all(keys_of(host) and len(owners(host)) == size for host in hosts))
    await asyncio.sleep(3)
    return hosts


def owners(host):
    return {host.node.entities.owner("diary", key) for key in KEYS}


def keys_of(host):
    return [key for key in KEYS if host.node.entities.owner("diary", key) == host.name]


async def write(host, line, keys=KEYS, *, seconds=0, timeout=60):
    """Return the keys that have acknowledged the line."""
    calls = [host.run(call, entity("diary", key), ("write", line, seconds), timeout) for key in keys]
    answers = await asyncio.gather(*calls, return_exceptions=True)
    return [key for key, answer in zip(keys, answers, strict=True) if isinstance(answer, list)]


async def without(line, host, keys=KEYS):
    """Return the keys that don't have the line."""
    states = await asyncio.gather(*(host.run(call, entity("diary", key), "read", 60) for key in keys))
    return [key for key, lines in zip(keys, states, strict=True) if line not in lines]


async def met(world, hosts):
    await world.until(lambda: all(len(host.node.members()) == len(hosts) for host in hosts), within=300)
    await asyncio.sleep(15)


# --- entities ---------------------------------------------------------------------------------------------------------


@story
async def test_a_restart_of_the_seed_loses_no_save(world):
    hosts = seed, other, _ = await hosts_of_diaries(world)
    await seed.stop()
    assert await write(other, "while the seed was away") == KEYS
    await seed.start()
    saved = await write(seed, "after its start")
    await met(world, hosts)
    lost = await without("while the seed was away", other) + await without("after its start", other, saved)
    assert not lost, f"{len(lost)} saves are lost"


@story
async def test_a_restart_of_all_hosts_keeps_the_history(world):
    hosts = first, *later = await hosts_of_diaries(world)
    assert await write(first, "before") == KEYS
    await asyncio.gather(*(host.stop() for host in hosts))
    await first.start(contact_nodes=[host.name for host in hosts])
    await asyncio.sleep(4)
    saved = await write(first, "after", timeout=2)
    for host in later:
        await host.start()
    await met(world, hosts)
    lost = await without("before", first) + await without("after", first, saved)
    assert not lost, f"{len(lost)} saves are lost"


@story
async def test_a_quorum_loses_no_save_in_a_partition(world):
    hosts, lost = await hosts_of_diaries(world, quorum=2), []
    for alone in hosts:  # a hash of the hosts' names decides between two versions of a state
        rest, keys = [host for host in hosts if host is not alone], keys_of(alone)
        assert await without("in the minority", alone, keys) == keys  # the processes run now, and have saved nothing
        world.partition([alone], rest)
        assert not await write(alone, "in the minority", keys, timeout=1)
        saved = await write(rest[0], f"without {alone.name}", keys)
        assert saved
        world.heal()
        await met(world, hosts)
        lost += await without(f"without {alone.name}", rest[0], saved)
    assert not lost, f"{len(lost)} saves are lost"


@story
async def test_entities_go_on_when_a_quorum_is_back_that_a_graceful_stop_had_ended(world):
    """The host must end its processes with its quorum. Else those that get a message meanwhile wait for ever."""
    hosts = first, _, leaving, *away = await hosts_of_diaries(world, 5, quorum=3)
    keys = keys_of(first)
    world.partition(away, hosts[:3])
    await asyncio.sleep(70)  # until the connections have ended
    assert await write(first, "with a quorum", keys) == keys
    await leaving.stop()
    await asyncio.sleep(5)
    await write(first, "without a quorum", keys, timeout=1)
    world.heal()
    await leaving.start()
    await met(world, hosts)
    saved = await write(first, "with all hosts", keys)
    assert saved == keys, f"only {len(saved)} of {len(keys)} entities answer"


@story
async def test_a_blocked_event_loop_does_not_make_two_processes(world):
    first, blocked, third = await hosts_of_diaries(world)
    keys = keys_of(blocked)
    assert await write(first, "running", keys) == keys
    blocked.block(20)
    await asyncio.sleep(2)
    quick, slow = await asyncio.gather(write(first, "quick", keys), write(third, "slow", keys, seconds=15))
    await asyncio.sleep(15)
    lost = await without("quick", third, quick) + await without("slow", third, slow)
    assert not lost, f"{len(lost)} saves are lost"


@story
async def test_entities_go_on_when_one_link_breaks(world):
    first, second, third = await hosts_of_diaries(world, quorum=2)
    world.cut(first, second)
    await asyncio.sleep(90)
    saved = await write(third, "after the cut")
    assert saved == KEYS, f"only {len(saved)} of {len(KEYS)} entities work, although each host has a majority"


@story
async def test_one_full_disk_does_not_stop_the_other_hosts(world):
    first, second, full = await hosts_of_diaries(world)
    keys = keys_of(first) + keys_of(second)
    assert await write(first, "with room", keys) == keys
    full.disk.full = True
    saved = await write(first, "without room", keys)
    assert saved == keys, f"only {len(saved)} of {len(keys)} entities on healthy hosts can save"


@story
async def test_a_graceful_stop_waits_for_a_slow_link(world):
    old, new = await world.start("old", diaries(idle_timeout=1)), await world.start("new")
    world.link(old, new).bandwidth = 250_000
    text = "x" * 300_000
    assert await write(old, text) == KEYS
    await asyncio.sleep(3)
    await new.run(new.node.join, old.name)
    await new.run(diaries(), new.node)
    await asyncio.sleep(5)
    await old.stop()
    await asyncio.sleep(15)
    lost = await without(text, new)
    assert not lost, f"{len(lost)} states stayed on the old host"


@story
async def test_a_rolling_update_to_empty_disks_keeps_all_states(world):
    user = await world.start("user")

    async def ready(name):
        host = await world.start(name, diaries(quorum=2), contact_nodes=[user.name])
        await world.until(lambda: host.node.ready)
        return host

    old = [await ready(f"old{number}") for number in range(3)]
    assert await write(user, "before") == KEYS
    for number, host in enumerate(old):
        await ready(f"new{number}")
        await asyncio.sleep(1)
        await host.stop()
    lost = await without("before", user)
    assert not lost, f"{len(lost)} states are lost"


# --- reminders --------------------------------------------------------------------------------------------------------


@story
async def test_a_restarted_seed_fires_no_old_reminders(world):
    fired = []

    async def listen(node):
        node.reminders.subscribe()
        while True:
            fired.append((await receive())[1])

    seed, other, _ = await world.cluster(3, lambda node: spawn(listen, node))
    for key in ("due", "cancelled"):
        await other.run(other.node.reminders.remind_after, key, 20)
    await asyncio.sleep(2)
    await seed.stop()
    await other.run(other.node.reminders.cancel, "cancelled")
    await asyncio.sleep(90)
    assert fired == ["due"]
    seed.unplug()  # else it finds its former members in time
    await seed.start()
    await asyncio.sleep(15)
    assert fired == ["due"], f"these have fired: {fired}"
