"""``LocalCluster`` kills, restarts and partitions its nodes."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

import pytest

from barrel_p2p import (
    CallTimeout,
    GenServer,
    NodeDown,
    NotConnected,
    NotSupported,
    call,
    entity,
    process_flag,
    self_pid,
)
from barrel_p2p.testing import LocalCluster
from harness.erlang.nodes import Epmd
from harness.internals import kernel_of
from harness.waiting import until


class Sleeper(GenServer):
    async def init(self, events: list[str]) -> None:
        process_flag("trap_exit", True)
        self.events = events

    async def handle_call(self, seconds: float, from_: Any) -> str:
        self.events.append("called")
        await asyncio.sleep(seconds)
        return "awake"

    async def terminate(self, reason: Any) -> None:
        self.events.append("terminated")


class Total(GenServer):
    async def init(self, key: str, state: int = 0) -> None:
        self.total = state or 0

    async def handle_call(self, amount: int, from_: Any) -> int:
        self.total += amount
        await self.save(self.total)
        return self.total


async def test_a_killed_node_sends_no_stop_notice(caplog: pytest.LogCaptureFixture) -> None:
    async with LocalCluster(2, lease_ms=60_000) as cluster:
        alice, bob = cluster.nodes
        busy: list[str] = []
        idle: list[str] = []
        server = await Sleeper.start(busy, node=bob)
        await Sleeper.start(idle, node=bob)
        await until(lambda: bob.name in alice.members())
        running = asyncio.create_task(call(server, 600, timeout=None))
        await until(lambda: busy)
        channel = kernel_of(alice).channel(bob.name)

        await cluster.kill(bob)

        with pytest.raises(NodeDown):
            await running
        assert channel is not None and channel.close_kind == "unreachable"  # the kernel told, not bob
        assert bob.name in alice.members()  # until its lease ends
        assert (busy, idle, cluster.nodes) == (["called"], [], [alice])
        with pytest.raises(ValueError, match="no running node"):
            await cluster.kill(bob)
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


@pytest.mark.slow
async def test_saved_states_survive_the_death_of_all_nodes(caplog: pytest.LogCaptureFixture) -> None:
    async with LocalCluster(3, lease_ms=2_000) as cluster:
        old = list(cluster.nodes)
        keys = [node.keys.fingerprint for node in old]
        for node in old:
            node.entities.register("total", Total)
        await until(lambda: all(node.ready for node in old))
        assert await call(entity("total", "ann"), 40, timeout=30) == 40

        for node in old:
            await cluster.kill(node)
        for node in reversed(old):
            (await cluster.restart(node)).entities.register("total", Total)

        assert [node.keys.fingerprint for node in cluster.nodes] == keys
        assert await call(entity("total", "ann"), 2, timeout=40) == 42
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


@pytest.mark.slow
async def test_the_test_outlives_its_node_and_the_processes_linked_with_it() -> None:
    async with LocalCluster(2) as cluster:
        alice, bob = cluster.nodes
        await Sleeper.start_link([])
        await cluster.kill(alice)
        assert self_pid().node == bob.name
        alice = await cluster.restart(alice)
        events: list[str] = []
        await Sleeper.start(events, node=bob)
        bob = await cluster.restart(bob)  # it runs, so it stops gracefully
        assert (events, self_pid().node, cluster.nodes) == (["terminated"], alice.name, [alice, bob])
        assert await call(await Sleeper.start([], node=bob), 0) == "awake"


@pytest.mark.smoke("partition")
async def test_a_partition_is_silent_and_heals() -> None:
    async with LocalCluster(3, lease_ms=2_000) as cluster:
        alice, bob, carol = cluster.nodes
        events: list[str] = []
        far, near = await Sleeper.start(events, node=carol), await Sleeper.start([], node=bob)
        await until(lambda: all(len(node.members()) == 3 for node in cluster.nodes))

        cluster.partition([alice, bob], carol)
        with pytest.raises(CallTimeout):
            await call(far, 0, timeout=0.2)
        await until(lambda: alice.members() == [alice.name, bob.name] and carol.members() == [carol.name])
        assert await call(near, 0, timeout=20) == "awake"
        assert not events

        cluster.heal()
        await until(lambda: all(len(node.members()) == 3 for node in cluster.nodes), 40)
        assert await call(far, 0, timeout=20) == "awake"


async def test_a_restarted_node_stays_on_its_side() -> None:
    async with LocalCluster(2) as cluster:
        alice, bob = cluster.nodes
        await cluster.kill(bob)
        cluster.partition(alice, bob)
        bob = await cluster.restart(bob)
        assert await asyncio.gather(alice.ping(bob.name, 0.3), bob.ping(alice.name, 0.3)) == [False, False]
        cluster.heal()
        await until(lambda: bob.ping(alice.name))


@pytest.mark.slow
async def test_the_same_faults_over_tcp(epmd: Epmd) -> None:
    async with LocalCluster(2, proto_dist="inet_tcp", epmd_port=epmd.port) as cluster:
        alice, bob = cluster.nodes
        try:
            cluster.partition(alice, bob)
        except NotSupported as error:
            assert "CAP_NET_ADMIN" in str(error)
            assert await alice.ping(bob.name), "a refused partition changes nothing"
        else:
            assert not await alice.ping(bob.name, 0.2)
        cluster.heal()
        await until(lambda: alice.ping(bob.name))
        await cluster.kill(bob)
        await until(lambda: not alice.nodes())
        bob = await cluster.restart(bob)
        await until(lambda: alice.ping(bob.name))


async def test_a_dial_through_a_partition_gets_no_answer() -> None:
    async with LocalCluster(1) as cluster:
        late = await cluster.add("late", join=False, setup_timeout_ms=100)
        cluster.partition(late, cluster.nodes[0])
        with pytest.raises(NotConnected, match="no answer"):
            await late.connect(cluster.nodes[0].name)
        with pytest.raises(ValueError, match="both sides"):
            cluster.partition(late, cluster.nodes)
        with pytest.raises(ValueError, match=r"'late@127\.0\.0\.1'.* no node of this cluster"):
            cluster.partition(late.name, [])  # type: ignore[arg-type]


async def test_wrong_names_are_refused_with_advice() -> None:
    async with LocalCluster(1) as cluster:
        with pytest.raises(ValueError, match=r"use a Node from cluster\.nodes"):
            await cluster.kill(cluster.nodes[0].name)  # type: ignore[arg-type]
        with pytest.raises(ValueError, match="node1 runs already"):
            await cluster.add("node1")
        with pytest.raises(ValueError, match="write 'dave'"):
            await cluster.add("dave@127.0.0.1")
