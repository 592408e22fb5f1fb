"""A receiver ten times slower than its senders makes them wait, and nobody else. Memory stays bounded."""

from __future__ import annotations

import asyncio
import resource
import signal
from pathlib import Path

import pytest

from barrel_p2p import CallTimeout, ChannelOverflow, Node, call, link, process_flag, receive, self_pid, send, spawn
from barrel_p2p.process.bounded import BoundedProcess
from harness.cluster import Cluster, new_cluster
from harness.internals import kernel_of, runtime_of
from harness.waiting import until

pytestmark = [pytest.mark.usefixtures("carrier"), pytest.mark.slow_path]

MB = 64.0


def own_rss_mb() -> float:
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1]) * resource.getpagesize() / 1e6


async def flood(to: object, count: int, payload: bytes) -> None:
    for i in range(count):
        send(to, (i, payload))
        await asyncio.sleep(0)


@pytest.mark.slow
async def test_a_slow_process_holds_its_senders_on_another_node(tmp_path: Path) -> None:
    async with new_cluster(tmp_path) as cluster:
        alice = await cluster.node("alice")
        bob = await cluster.member("bob")
        carol = await cluster.member("carol")
        process_flag("trap_exit", True)
        adder = await alice.rpc(carol.name, "member", "start_adder", ["adder"])
        link(adder)
        before_here = own_rss_mb()
        before_there = await alice.rpc(carol.name, "member", "rss_mb", [])
        bob_before = await alice.rpc(bob.name, "member", "rss_mb", [])

        count, payload = 1500, bytes(100_000)  # 150 MB in all, 1 ms for each: far more than any buffer
        slow = await alice.rpc(bob.name, "member", "start_collector", [count, self_pid(), 0.001, 50])
        sender = spawn(flood, slow, count, payload)
        peak = 0.0
        done = None
        while done is None:
            assert await call(adder, ("add", 1), timeout=2) > 0, "calls to other nodes go on"
            peak = max(peak, own_rss_mb())
            try:
                done = await receive(timeout=0.05, match=lambda m: m[0] == "collected")
            except TimeoutError:
                continue
        assert done == ("collected", count, None)
        assert peak - before_here < MB, f"the sending node grew by {peak - before_here:.0f} MB"
        bob_after = await alice.rpc(bob.name, "member", "rss_mb", [])
        assert bob_after - bob_before < MB, f"the receiving node grew by {bob_after - bob_before:.0f} MB"
        assert before_there > 0 and sender is not None


@pytest.mark.slow
async def test_a_slow_loop_holds_the_senders_too(tmp_path: Path) -> None:
    async with new_cluster(tmp_path) as cluster:
        alice = await cluster.node("alice")
        bob = await cluster.member("bob")
        count, payload = 750, bytes(200_000)  # 150 MB
        sink = await alice.rpc(bob.name, "member", "start_collector", [count, self_pid(), 0, None])
        bob_before = await alice.rpc(bob.name, "member", "rss_mb", [])
        here_before = own_rss_mb()
        blocked = asyncio.create_task(alice.rpc(bob.name, "member", "block", [3], timeout=30))
        await asyncio.sleep(0.1)
        spawn(flood, sink, count, payload)
        peak = 0.0
        while not blocked.done():
            peak = max(peak, own_rss_mb())
            await asyncio.sleep(0.05)
        assert await receive(timeout=30) == ("collected", count, None)
        assert peak - here_before < MB, f"the sending node grew by {peak - here_before:.0f} MB"
        bob_after = await alice.rpc(bob.name, "member", "rss_mb", [])
        assert bob_after - bob_before < MB, f"the receiving node grew by {bob_after - bob_before:.0f} MB"


async def test_a_sender_that_never_awaits_is_told_and_the_node_lives_on(cluster: Cluster) -> None:
    alice = await cluster.node("alice", send_high_water=100_000, send_hard_limit=20_000_000)
    bob = await cluster.member("bob")
    echo = await alice.rpc(bob.name, "member", "start_echo", ["echo"])
    with pytest.raises(ChannelOverflow, match="await"):
        for _ in range(10_000):
            send(echo, (self_pid(), bytes(100_000)))
    assert alice.nodes() == []
    assert await alice.ping(bob.name)
    with pytest.raises(ChannelOverflow, match="await"):
        for _ in range(10_000):
            send(("nobody", "ghost@127.0.0.1"), bytes(100_000))


async def test_lost_connections_leave_nothing_at_a_process_with_a_full_mailbox(
    cluster, alice: Node, monkeypatch
) -> None:
    monkeypatch.setattr("barrel_p2p.process.bounded.MAX_BYTES", 1)
    bob = await cluster.node("bob")
    process = runtime_of(alice).spawn(asyncio.Event().wait, max_mailbox=1)
    for _ in range(3):
        assert await bob.ping(alice.name)
        for number in range(3):
            send(process.pid, number)
        await until(lambda: kernel_of(alice).connections.channels[bob.name].waiting_for)
        alice.disconnect(bob.name)
        await until(lambda: bob.name not in alice.nodes() and alice.name not in bob.nodes())
    assert isinstance(process, BoundedProcess) and not process.on_room and not process.on_overflow_end


async def test_a_full_mailbox_suspends_only_its_own_remote_senders(cluster: Cluster, alice: Node) -> None:
    async def reader() -> None:
        await go_on.wait()
        while True:
            got.append(await receive())

    async def writer() -> None:
        while not go_on.is_set():
            send(full, len(sent))
            sent.append(len(sent))
            await asyncio.sleep(0)

    bob, go_on, sent, got = await cluster.node("bob"), asyncio.Event(), [], []
    assert await bob.ping(alice.name)
    full = spawn(reader, node=alice, max_mailbox=5)
    sender = runtime_of(bob).spawn(writer)
    await until(lambda: sender.gates and not bob.statistics().peers[alice.name].busy)
    count = len(sent)
    assert await bob.ping(alice.name) and await alice.ping(bob.name)
    assert len(sent) == count
    go_on.set()
    await until(lambda: got == sent and not sender.gates)


@pytest.mark.slow
async def test_queued_calls_time_out_while_their_peer_is_frozen(cluster: Cluster, alice: Node) -> None:
    """The peer thaws only after the last call has ended."""
    bob = await cluster.member("bob")
    adder = await alice.rpc(bob.name, "member", "start_adder", ["adder"])
    bob.signal(signal.SIGSTOP)
    try:
        calls = [call(adder, ("add", bytes(4_000_000)), timeout=0.3) for _ in range(12)]
        errors = await asyncio.gather(*calls, return_exceptions=True)
    finally:
        bob.signal(signal.SIGCONT)
    assert {type(error) for error in errors} == {CallTimeout}
