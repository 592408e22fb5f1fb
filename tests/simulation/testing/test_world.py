"""The simulated world: each of its faults reaches real nodes, and a seed replays a run."""

import asyncio
import gc
import hashlib
import logging
import os
import subprocess
import sys

import pytest

from barrel_p2p import (
    AuthError,
    CallTimeout,
    ConfigError,
    EncodeError,
    GenServer,
    NotConnected,
    StoreError,
    call,
    entity,
    receive,
    register,
    send,
    spawn,
)
from barrel_p2p.testing.scenario import Clocks, Network
from barrel_p2p.testing.world import Killed, World, WorldFailed
from harness.paths import ROOT
from harness.shifts import shift_worlds, shifted
from harness.stories import story


class Counter(GenServer):
    async def init(self, key=None, state=None):
        self.count = state or 0

    async def handle_call(self, request, from_):
        self.count += 1
        if request == "save":
            await self.save(self.count)
        return self.count


def counters(node):
    node.entities.register("counter", Counter)


async def pair(world, **options):
    """Two connected nodes without an overlay, which would dial by itself."""
    alice, bob = await world.start("alice", **options), await world.start("bob", **options)
    await alice.run(alice.node.connect, bob.name)
    await asyncio.sleep(1)
    return alice, bob


async def end_of_channel(world, host, peer):
    """How the channel to a peer ends, and how many seconds from now."""
    channel, start = host.node._kernel.channel(peer.name), world.now
    await world.until(lambda: channel.close_kind, within=200)
    return channel.close_kind, world.now - start


async def collect(host, **options):
    """Return the list of all messages to the name ``sink``."""
    got = []

    async def sink():
        while True:
            got.append(await receive())

    await host.run(lambda: register("sink", spawn(sink, **options)))
    return got


def prices(host):
    return host.node.maps.open("prices", persist=True)


# --- the world itself -------------------------------------------------------------------------------------------------


async def busy_life(world):
    """Use all services, with some faults. Return a digest of all messages."""
    digest = hashlib.sha256()
    world.links.tap = lambda *message: digest.update(repr((world.now, message)).encode())

    async def app(node):
        counters(node)
        await Counter.start(name="plain")
        node.registry.register("plain")
        node.groups.join("all")
        node.election.lead("boss", quorum=3)
        node.pubsub.subscribe("news")
        node.reminders.subscribe()
        node.maps.open("prices", persist=True)[node.name] = 1

    async def work(host, step):
        host.node.pubsub.broadcast("news", step)
        await host.node.reminders.remind_after(f"reminder {step}", 3)
        await host.node.global_.register_name(f"name {step}")
        await call(entity("counter", f"key {step % 7}"), "save")

    hosts = await world.cluster(5, app)
    client = await world.client(contact_nodes=[hosts[0].name])
    faults = {
        3: hosts[1].kill,
        6: lambda: world.partition(hosts[:2], hosts[2:]),
        20: world.heal,
        22: lambda: hosts[2].freeze(12),
        30: hosts[3].power_off,
    }
    for step in range(40):
        faults.get(step, lambda: None)()
        host = world.rng.choice([host for host in (*hosts, client) if host.running])
        await asyncio.gather(asyncio.wait_for(host.run(work, host, step), 1), asyncio.sleep(1), return_exceptions=True)
    for host in hosts:
        await host.restart()
    return digest.hexdigest()


@pytest.mark.costly
@pytest.mark.slow
def test_a_seed_gives_the_same_messages_in_any_process():
    here = World(7).play(busy_life)
    for hash_seed in ("1", "2"):
        environment = os.environ | {"PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT / "tests")}
        assert subprocess.check_output([sys.executable, __file__], env=environment, text=True).strip() == here
    assert World(8).play(busy_life) != here


@pytest.mark.slow
def test_an_exception_in_a_callback_fails_the_world():
    async def run(world):
        alice = await world.start("alice")
        await alice.run(lambda: asyncio.get_running_loop().call_later(1, lambda: 1 / 0))
        await asyncio.sleep(2)

    with pytest.raises(WorldFailed, match=rf"seed {shifted(1)}, at 1\.00[01] s: alice@") as failed:
        World().play(run)
    assert isinstance(failed.value.__cause__, ZeroDivisionError)


def test_an_internal_error_fails_the_world():
    async def run(world):
        alice, bob = await pair(world)
        bob.node._kernel.serve("broken", lambda channel, message: 1 / 0)
        await alice.run(send, ("broken", bob.name), "hello")
        await asyncio.sleep(1)

    with pytest.raises(WorldFailed, match=r"bob@.*internal error"):
        World().play(run)


def test_a_story_that_does_not_end_fails():
    async def run(world):
        alice = await world.start("alice")
        await alice.run(receive)

    with pytest.raises(WorldFailed, match="does not end"):
        World().play(run, limit=60)


@story
async def test_time_passes_for_a_loop_that_never_rests(world):
    async def spin():
        while not alice.node.nodes():  # noqa: ASYNC110
            await asyncio.sleep(0)

    alice, bob = await world.start("alice"), await world.start("bob")
    await asyncio.gather(alice.run(spin), bob.run(bob.node.connect, alice.name))


# --- nodes ------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_killed_node_runs_nothing_more_and_its_host_says_so(world):
    steps = []

    async def work():
        try:
            await asyncio.sleep(5)
        finally:
            steps.append("cleaned up")

    alice, bob = await pair(world)
    working = bob.run(work)
    await asyncio.sleep(1)
    bob.kill()
    with pytest.raises(Killed):
        await working
    kind, seconds = await end_of_channel(world, alice, bob)
    assert kind == "unreachable" and seconds < 2
    with pytest.raises(NotConnected, match="nobody listens"):
        await alice.run(alice.node.connect, bob.name)
    await bob.start()
    gc.collect()
    await asyncio.sleep(10)
    assert not steps


@story
async def test_a_host_without_power_is_silent(world):
    alice, bob = await pair(world)
    bob.power_off()
    assert await end_of_channel(world, alice, bob) == ("timeout", pytest.approx(60.5, abs=0.6))
    with pytest.raises(NotConnected, match="no answer"):
        await alice.run(alice.node.connect, bob.name)


@story
async def test_a_restarted_node_resets_the_old_connection(world):
    alice, bob = await pair(world)
    bob.kill()
    await bob.start()
    assert (await end_of_channel(world, alice, bob))[0] == "reset"
    assert await alice.run(alice.node.ping, bob.name)


@pytest.mark.slow
@story
async def test_a_graceful_stop_hands_its_entities_over(world):
    first, second = await world.cluster(2, counters)
    await asyncio.sleep(5)
    keys = [entity("counter", number) for number in range(10)]
    assert [await first.run(call, key, "save") for key in keys] == [1] * 10
    assert second.node.entities.running("counter")
    assert (await asyncio.gather(end_of_channel(world, first, second), second.stop()))[0][0] == "application"
    assert [await first.run(call, key, "save") for key in keys] == [2] * 10


@story
async def test_a_blocked_loop_keeps_its_connections_and_a_frozen_process_does_not(world):
    alice, bob = await pair(world)
    got = await collect(bob)
    bob.block(100)
    await alice.run(send, ("sink", bob.name), "late")
    await asyncio.sleep(99)
    assert not got and alice.node.nodes() == [bob.name]
    await world.until(lambda: got, within=2)
    bob.freeze(100)
    assert await end_of_channel(world, alice, bob) == ("timeout", pytest.approx(60.5, abs=0.6))
    await asyncio.sleep(45)
    assert await bob.run(bob.node.ping, alice.name)


@story
async def test_a_node_joins_when_its_network_works(world):
    seed, late = await world.start("seed"), world.host("late")
    late.unplug()
    await late.start(contact_nodes=[seed.name])
    await asyncio.sleep(30)
    assert not late.node.ready
    late.plug_in()
    await world.until(lambda: late.node.ready and seed.node.active_view() == [late.name])


@pytest.mark.slow
@story
async def test_a_client_joins_before_it_starts_and_owns_no_keys(world):
    hosts = await world.cluster(2, counters)
    client = await world.client(contact_nodes=[hosts[0].name])
    assert await client.run(call, entity("counter", "ann"), "save") == 1
    await asyncio.sleep(5)
    assert client.node.members() == hosts[1].node.members() == [host.name for host in hosts]
    with pytest.raises(NotConnected):
        await world.client(contact_nodes=["nobody@10.9.9.9"])


@story
async def test_a_jump_of_the_clock_fires_reminders_and_keeps_peers_out(world):
    async def wait():
        alice.node.reminders.subscribe()
        await alice.node.reminders.remind_after("tea", 3000)
        return await receive()

    alice, bob = await world.start("alice"), await world.start("bob")
    reminded = alice.run(wait)
    await asyncio.sleep(1)
    alice.jump_clock(3000)
    assert "tea" in repr(await asyncio.wait_for(reminded, 120))
    with pytest.raises(AuthError, match="clock"):
        await bob.run(bob.node.connect, alice.name)


def test_clocks_drift():
    async def run(world):
        hosts = [await world.start(name) for name in "abcd"]

        async def nap(host):
            await host.run(asyncio.sleep, 100)
            return world.now

        return await asyncio.gather(*map(nap, hosts))

    ends = World(clocks=Clocks(drift_ppm=10_000)).play(run)
    assert len(set(ends)) == 4 and all(99 <= end <= 101.1 for end in ends)


# --- links ------------------------------------------------------------------------------------------------------------


@story
async def test_a_link_has_a_latency_and_a_bandwidth(world):
    async def flood():
        for number in range(100):
            send(("sink", bob.name), (number, bytes(100_000)))
            most.append(alice.node.statistics().peers[bob.name].queued_bytes)
            await asyncio.sleep(0)

    alice, bob = await pair(world)
    got, most = await collect(bob), []
    world.link(alice, bob).latency_ms = 300
    world.link(alice, bob).bandwidth = 1e6
    start = world.now
    assert await alice.run(alice.node.ping, bob.name)
    assert world.now - start == pytest.approx(0.3, abs=0.01)
    await alice.run(spawn, flood)
    await world.until(lambda: len(got) == 100)
    assert world.now - start == pytest.approx(10.6, abs=0.1)
    assert [number for number, _ in got] == list(range(100))
    assert 1 << 20 < max(most) < 1.2e6, "the sender waits at the high-water mark"


@story
async def test_a_full_mailbox_holds_up_the_sender(world):
    async def slow():
        await asyncio.sleep(30)
        while True:
            got.append((await receive())[0])

    async def flood():
        for number in range(300):
            send(("sink", bob.name), (number, bytes(100_000)))
            sent.append(number)
            await asyncio.sleep(0)

    alice, bob = await pair(world)
    sent, got = [], []
    await bob.run(lambda: register("sink", spawn(slow, max_mailbox=5)))
    await alice.run(spawn, flood)
    await asyncio.sleep(20)
    assert len(sent) < 150, "what was sent until the notice came, and no more"
    await world.until(lambda: got == list(range(300)))


@story
async def test_messages_pass_the_codec_and_its_limit(world):
    alice, bob = await world.start("alice"), await world.start("bob", max_message=1 << 16)
    await alice.run(alice.node.connect, bob.name)
    await world.until(bob.node.nodes)
    with pytest.raises(EncodeError):
        await alice.run(send, ("sink", bob.name), object())
    with pytest.raises(EncodeError, match="max_message=65536 of bob"):
        await alice.run(send, ("sink", bob.name), bytes(1 << 17))


def test_a_short_cut_and_lost_packets_only_delay_messages():
    async def run(world):
        alice, bob = await pair(world)
        got = await collect(bob)
        for number in range(40):
            if number == 10:
                world.cut(alice, bob)
            await alice.run(send, ("sink", bob.name), number)
            await asyncio.sleep(1)
        assert got == list(range(10))
        world.heal()
        await world.until(lambda: got == list(range(40)), within=10)

    World(network=Network(loss=0.2)).play(run)


@pytest.mark.slow
@story
async def test_a_link_fails_in_one_direction(world):
    alice, bob = await pair(world)
    at_alice, at_bob = await collect(alice), await collect(bob)
    world.cut(alice, bob, one_way=True)
    await alice.run(send, ("sink", bob.name), "lost")
    await bob.run(send, ("sink", alice.name), "arrives")
    assert (await end_of_channel(world, bob, alice))[0] == "timeout"
    assert (at_alice, at_bob, alice.node.nodes()) == (["arrives"], [], [bob.name])
    assert (await end_of_channel(world, alice, bob))[0] == "timeout"


@pytest.mark.slow
@story
async def test_one_broken_link_is_no_partition(world):
    hosts = first, second, third = await world.cluster(3)
    world.cut(first, second)
    await asyncio.sleep(90)
    assert not await first.run(first.node.ping, second.name)
    assert [len(host.node.members()) for host in hosts] == [3, 3, 3]
    world.partition([first], [second, third])
    await world.until(lambda: [len(host.node.members()) for host in hosts] == [1, 2, 2])
    world.heal()
    await world.until(lambda: [len(host.node.members()) for host in hosts] == [3, 3, 3])


# --- disks ------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_kill_keeps_writes_and_a_power_failure_only_those_that_were_flushed(world):
    alice = await world.start("alice")
    await alice.run(lambda: prices(alice).update(tea=1))
    alice.kill()
    await alice.start()
    await alice.run(lambda: prices(alice).update(coffee=2))
    assert dict(await alice.run(prices, alice)) == {"tea": 1, "coffee": 2}
    await alice.run(alice.node.reminders.remind_after, "flushed", 60)
    alice.power_off()
    await alice.start(lambda node: node.reminders.subscribe())
    assert dict(await alice.run(prices, alice)) == {"tea": 1}, "opening the file has flushed it"
    assert any(line.level == logging.WARNING and "last writes may be missing" in line.text for line in world.log)
    assert "flushed" in repr(await alice.run(lambda: alice.node.reminders.subscribe() or receive(timeout=120)))


@story
async def test_a_disk_can_be_old_or_empty(world):
    alice = await world.start("alice")
    await alice.run(lambda: prices(alice).update(tea=1))
    backup = alice.disk.backup()
    await alice.run(lambda: prices(alice).update(tea=2))
    with pytest.raises(ConfigError, match="stop or kill"):
        alice.disk.restore(backup)
    await alice.stop()
    alice.disk.restore(backup)
    await alice.start()
    assert dict(await alice.run(prices, alice)) == {"tea": 1}
    await alice.stop()
    alice.disk.wipe()
    await alice.start()
    assert not await alice.run(prices, alice)


@story
async def test_a_full_disk_refuses_writes(world):
    alice = await world.start("alice")
    await alice.run(lambda: prices(alice).update(tea=1))
    alice.disk.full = True
    with pytest.raises(StoreError, match="full"):
        await alice.run(lambda: prices(alice).update(coffee=2))
    alice.kill()
    alice.disk.full = False
    await alice.start()
    assert dict(await alice.run(prices, alice)) == {"tea": 1}


@story
async def test_an_unreadable_disk_refuses_reads(world):
    alice = await world.start("alice")
    await alice.run(lambda: prices(alice).update(tea=1))
    await alice.restart()
    alice.disk.unreadable = True
    with pytest.raises(ConfigError, match="I/O error"):
        await alice.run(prices, alice)
    alice.disk.unreadable = False
    assert dict(await alice.run(prices, alice)) == {"tea": 1}


@story
async def test_a_slow_disk_delays_saves(world):
    alice = await world.start("alice", counters)
    assert await alice.run(call, entity("counter", "ann"), "save") == 1
    alice.disk.delay = 6
    with pytest.raises(CallTimeout):
        await alice.run(call, entity("counter", "ann"), "save")
    assert await alice.run(call, entity("counter", "ann"), "add", 30) == 3


if __name__ == "__main__":
    shift_worlds()
    print(World(7).play(busy_life))
