"""The guarantees of the manual hold between members that are no neighbours, and idle features hold no connections."""

import asyncio
import os
from statistics import median

import pytest

from barrel_p2p import (
    CallTimeout,
    NodeDown,
    RemoteError,
    StartError,
    call,
    exit,
    global_,
    link,
    monitor,
    process_flag,
    receive,
    self_pid,
    send,
    spawn,
)
from harness.process.processes import Adder, idle
from harness.stories import story

pytestmark = [pytest.mark.slow, pytest.mark.large]

LEASE_S = 10


def distant_pair(hosts):
    """Two running nodes without a connection and without a common neighbour."""
    running = [host for host in hosts[1:] if host.running]
    return next(
        (one, other)
        for one in running
        for other in running
        if other.name not in one.node.nodes() and not {*one.node.active_view()} & {*other.node.active_view()}
    )


async def thirty(world):
    hosts = await world.cluster(30)
    await asyncio.sleep(LEASE_S)
    return hosts


async def all_messages(seconds):
    """The messages that come until there is none for so long."""
    messages = []
    try:
        while True:
            messages.append(await receive(timeout=seconds))
    except TimeoutError:
        return messages


async def stand(node, name, quorum):
    node.election.lead(name, quorum=quorum)
    while True:
        await receive()


def leaders(hosts, name):
    return [host for host in hosts if host.running and host.node.election.is_leader(name)]


def connections(hosts):
    return median(len(host.node.nodes()) for host in hosts if host.running)


@story
async def test_signals_and_rpc(world):
    hosts = await thirty(world)

    async def echo():
        while (message := await receive()) != "stop":
            send(*message)

    async def keeps_order(there):
        pid = await there.run(spawn, echo)
        ref = monitor(pid)
        for number in range(200):
            send(pid, (self_pid(), number))
        send(pid, "stop")
        assert await all_messages(1) == [*range(200), ("DOWN", ref, "process", pid, "normal")]

    async def fires_once(there):
        process_flag("trap_exit", True)
        pid = await there.run(spawn, idle)
        link(pid)
        ref = monitor(pid)
        here.node.monitor_node(there.name)
        assert await all_messages(1) == []
        there.kill()
        *signals, last = [await receive(timeout=60), *await all_messages(1)]
        assert sorted(signals) == [("DOWN", ref, "process", pid, "noconnection"), ("EXIT", pid, "noconnection")]
        assert last == ("nodedown", there.name)

    async def drops_a_late_reply(there):
        pid = await there.run(Adder.start)
        there.block(2)
        with pytest.raises(CallTimeout):
            await call(pid, 1, timeout=1)
        assert await call(pid, 1) == 2
        assert await all_messages(1) == []

    async def price(item, seconds):
        await asyncio.sleep(seconds)
        return {"tea": 3}[item]

    async def ends_each_rpc(there):
        there.node.export(price, module="shop")
        assert await here.node.rpc(there.name, "shop", "price", ["tea", 0]) == 3
        with pytest.raises(RemoteError, match="KeyError"):
            await here.node.rpc(there.name, "shop", "price", ["rum", 0])
        with pytest.raises(CallTimeout):
            await here.node.rpc(there.name, "shop", "price", ["tea", 2], 1)
        there.kill()
        with pytest.raises(NodeDown):
            await here.node.rpc(there.name, "shop", "price", ["tea", 0])

    for check in (keeps_order, drops_a_late_reply, fires_once, ends_each_rpc):
        here, there = distant_pair(hosts)
        await here.run(check, there)


@story
async def test_global_names(world):
    hosts, name = await thirty(world), global_("scheduler")
    for _ in range(2):
        starts = await asyncio.gather(*(host.run(Adder.start, name=name) for host in hosts), return_exceptions=True)
        [pid] = [start for start in starts if not isinstance(start, StartError)]
        assert {start.reason for start in starts if start is not pid} == {("already_started", pid)}
        assert [await host.run(call, name, 1) for host in hosts] == list(range(1, len(hosts) + 1))
        hosts.remove(world.hosts[pid.node])
        world.hosts[pid.node].power_off()


@story
async def test_groups(world):
    hosts = await thirty(world)

    async def follow(there):
        ref, _ = here.node.groups.monitor("workers")
        leaves, ends, stays = pids = [await there.run(spawn, idle) for _ in range(3)]
        for pid in pids:
            await there.run(there.node.groups.join, "workers", pid)
            assert await receive(timeout=2) == (ref, "join", "workers", [pid])
        await there.run(there.node.groups.leave, "workers", leaves)
        assert await receive(timeout=2) == (ref, "leave", "workers", [leaves])
        await there.run(exit, ends, "kill")
        assert await receive(timeout=2) == (ref, "leave", "workers", [ends])
        assert there.name not in here.node.nodes()
        there.freeze(LEASE_S + 4)
        assert await receive(timeout=LEASE_S + 2) == (ref, "leave", "workers", [stays])
        assert await receive(timeout=LEASE_S) == (ref, "join", "workers", [stays])
        await there.stop()
        assert await all_messages(2) == [(ref, "leave", "workers", [stays])]

    here, there = distant_pair(hosts)
    await here.run(follow, there)


@pytest.mark.parametrize("quorum", [None, 16])
@story
async def test_elections(world, quorum):
    hosts, tokens = await thirty(world), []

    async def elected(among, within):
        await world.until(lambda: leaders(among, "feed"), within)
        await asyncio.sleep(2)
        [leader] = leaders(among, "feed")
        assert {host.node.election.leader("feed").node for host in among if host.running} == {leader.name}
        tokens.append(leader.node.election.fence("feed"))
        return leader

    for host in dict.fromkeys([*distant_pair(hosts), *hosts[-4:]]):
        await host.run(spawn, stand, host.node, "feed", quorum)
        await asyncio.sleep(0.1)
    leader = await elected(hosts, 2)
    await leader.run(leader.node.election.resign, "feed")
    (await elected(hosts, 1)).kill()
    cut_off = await elected(hosts, LEASE_S + 3)
    cut_off.unplug()
    await elected([host for host in hosts if host is not cut_off], LEASE_S + 3)
    assert cut_off.node.election.is_leader("feed") == (quorum is None)
    assert tokens == sorted(set(tokens))


@story
async def test_a_waiting_candidate_needs_no_connection_to_the_voters(world):
    *racers, latecomer = hosts = await world.cluster(16)
    for host in racers:
        await host.run(spawn, stand, host.node, "feed", 9)
    await asyncio.sleep(4 * LEASE_S)
    assert len(leaders(hosts, "feed")) == 1 and connections(hosts) <= 8
    before = set(latecomer.node.nodes())
    await latecomer.run(spawn, stand, latecomer.node, "feed", 9)
    await asyncio.sleep(1)
    assert set(latecomer.node.nodes()) <= before


@pytest.mark.parametrize("end", ["stop", "kill", "power_off"])
@story
async def test_monitor_node_reports_a_lost_node_and_no_idle_connection(world, end):
    hosts = await world.cluster(7, active_size=3, dist_gc_min_age_ms=2000, dist_gc_sweep_period_ms=1000)
    await asyncio.sleep(3 * LEASE_S)  # A view that is still filling may take the monitored node.
    here = hosts[-1]
    there = next(host for host in hosts if host.name not in here.node.nodes())
    await here.run(here.node.monitor_node, there.name)
    await asyncio.sleep(LEASE_S)
    assert there.name not in here.node.nodes(), "a monitor ends with its process"

    async def watch():
        for name in (there.name, there.name, here.name):
            here.node.monitor_node(name)
        assert await all_messages(LEASE_S) == [] and there.name in here.node.nodes()
        if stopping := getattr(there, end)():
            await stopping
        assert [await receive(timeout=90), *await all_messages(1)] == [("nodedown", there.name)] * 2
        here.node.monitor_node(there.name)
        assert await receive(timeout=30) == ("nodedown", there.name)

    await here.run(watch)


@pytest.mark.timeout(1800)
@story
async def test_an_idle_cluster_has_few_connections(world):
    """``make sim-long`` runs it with 100 nodes, which takes minutes."""
    size = int(os.environ.get("TEST_NODES", "20"))

    async def use_everything(node):
        pid = await Adder.start(name=global_(("room", node.name)))
        node.registry.register("rooms", pid)
        node.maps.open("rooms")[node.name] = "open"
        spawn(stand, node, "feed", size // 2 + 1)

    hosts = await world.cluster(size)
    await asyncio.sleep(LEASE_S)
    for host in hosts:
        await host.run(use_everything, host.node)
    for host in hosts:
        assert await host.run(call, global_(("room", world.rng.choice(hosts).name)), 0) == 0
    await asyncio.sleep(600)
    assert len(leaders(hosts, "feed")) == 1
    for host in hosts:
        assert len(host.node.global_.registered_names()) == len(host.node.registry.lookup("rooms")) == size
        assert len(await host.run(host.node.maps.open, "rooms")) == size
    assert connections(hosts) <= 8
