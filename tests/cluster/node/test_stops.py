"""Nodes that stop or fail to start at an inconvenient moment, and handshakes that fail half-way."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import socket
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import AuthError, CallTimeout, Entity, Node, NotConnected, method, receive, spawn
from barrel_p2p.distribution.connect import establish
from barrel_p2p.net.quic import QuicTransport
from barrel_p2p.net.quic_connection import QuicConnection
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.process.runtime import Runtime
from harness.cluster import Cluster
from harness.internals import kernel_of
from harness.net.ports import reserve_port
from harness.waiting import until


async def test_a_node_stops_while_it_dials(cluster: Cluster) -> None:
    silent = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    silent.bind(("127.0.0.1", 0))
    alice = Node("alice@127.0.0.1", **cluster.options("alice"))
    await alice.start()
    try:
        dial = asyncio.create_task(alice.connect("bob@127.0.0.1", silent.getsockname()))
        await asyncio.get_running_loop().run_in_executor(None, silent.recv, 2000)
        async with asyncio.timeout(3):
            await alice.stop()
            with pytest.raises(NotConnected, match="stopped"):
                await dial
    finally:
        silent.close()
        await alice.stop()
    with pytest.raises(NotConnected):
        await alice.connect("bob@127.0.0.1")


@pytest.mark.slow
async def test_neighbours_of_a_node_that_stops_tell_it_once(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    def told() -> list[tuple[int, str]]:
        records = [record for record in caplog.records if record.name == "barrel_p2p.connect"]
        return [(record.levelno, record.getMessage().partition(":")[0]) for record in records]

    caplog.set_level(logging.DEBUG)
    alice = await cluster.node("alice", base_backoff_ms=100)
    guest = await cluster.member("guest", contact_nodes=[alice.name])
    await until(lambda: guest.name in alice.active_view())
    caplog.clear()
    await guest.stop()
    await until(lambda: (logging.DEBUG, f"no connection to {guest.name}") in told())
    assert [text for level, text in told() if level >= logging.INFO] == [f"{guest.name} is down"]


async def test_a_start_that_fails_half_way_leaves_nothing_behind(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fails(_: Any) -> None:
        raise RuntimeError("half-way")

    port = reserve_port()
    alice = Node("alice@127.0.0.1", **cluster.options("alice"), listen_port=port)
    with monkeypatch.context() as patch, pytest.raises(RuntimeError, match="half-way"):
        patch.setattr(Overlay, "start", fails)
        await alice.start()
    assert list((cluster.directory / "discovery").iterdir()) == []
    again = Node(alice.name, **cluster.options("alice"), listen_port=port)
    async with again:
        bob = await cluster.member("bob")
        assert await again.ping(bob.name)


@pytest.mark.slow
@pytest.mark.parametrize("step", [(Runtime, "stop"), (QuicTransport, "close")])
async def test_a_stop_that_fails_in_one_step_takes_the_others(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, step: tuple[type, str]
) -> None:
    real = getattr(*step)

    async def fails(self: Any, *args: Any, **keywords: Any) -> None:
        await real(self, *args, **keywords)
        raise RuntimeError("in the middle")

    port = reserve_port()
    alice = Node("alice@127.0.0.1", **cluster.options("alice"), listen_port=port)
    await alice.start()
    with monkeypatch.context() as patch, pytest.raises(RuntimeError, match="in the middle"):
        patch.setattr(*step, fails)
        await alice.stop()
    async with Node(alice.name, **cluster.options("alice"), listen_port=port):
        pass


async def test_a_peer_that_allows_no_stream_fails_the_dial(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(self: QuicConnection) -> int:
        raise NotConnected("the peer allows no more streams")

    alice = await cluster.node("alice")
    bob = await cluster.member("bob")
    with monkeypatch.context() as patch, pytest.raises(NotConnected, match="no more streams"):
        patch.setattr(QuicConnection, "open_bi", full)
        async with asyncio.timeout(5):
            await alice.connect(bob.name)
    await alice.connect(bob.name)


async def test_a_dialer_that_is_turned_away_before_its_first_stream_dials_again(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A busy contact ends connections of strangers, perhaps before the dialer's task has run again."""
    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    dial = QuicTransport.dial

    async def slow_dial(self: QuicTransport, *arguments: Any, **keywords: Any) -> QuicConnection:
        connection = await dial(self, *arguments, **keywords)
        await until(lambda: connection.closed)
        patch.undo()
        return connection

    with monkeypatch.context() as patch:
        patch.setattr(QuicTransport, "dial", slow_dial)
        patch.setattr(kernel_of(bob).connections._carrier._transport, "_on_accept", lambda new: new.close(0, "busy"))
        await alice.connect(bob.name)


async def test_a_connection_that_ends_as_it_comes_up_fails_the_dial(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def gone(self: QuicConnection, *_: Any) -> None:
        raise NotConnected("the connection is gone")

    alice = await cluster.node("alice")
    bob = await cluster.member("bob")
    with monkeypatch.context() as patch, pytest.raises(NotConnected, match="is gone"):
        patch.setattr(QuicConnection, "start_dist", gone)
        async with asyncio.timeout(5):
            await alice.connect(bob.name)
    await alice.connect(bob.name)


@pytest.mark.slow
async def test_a_dialer_that_is_gone_before_it_is_heard_leaves_nothing(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    open_uni = QuicConnection.open_uni

    def gone(self: QuicConnection) -> int:
        if self.is_dialer:
            return open_uni(self)
        raise NotConnected("the connection is closed, or the peer allows no further stream")

    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    with monkeypatch.context() as patch, pytest.raises((NotConnected, AuthError)):
        patch.setattr(QuicConnection, "open_uni", gone)
        await bob.connect(alice.name)
    assert not kernel_of(alice).connections._connections and "internal error" not in caplog.text
    await bob.connect(alice.name)


async def test_a_dialer_that_reads_nok_waits_and_dials_again(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """An Erlang node answers ``nok`` when it dials us at the same time."""
    noks = []

    def nok_once(self: establish.Accepting, *, simultaneous: bool = False) -> None:
        if noks:
            let_in(self, simultaneous=simultaneous)
        else:
            noks.append(self)
            self._answer("nok")

    let_in = establish.Accepting.let_in

    alice = await cluster.node("alice", setup_timeout_ms=500)
    async with Node("bob@127.0.0.1", **cluster.options("bob")) as bob:
        monkeypatch.setattr(establish.Accepting, "let_in", nok_once)
        await alice.connect(bob.name)
        assert len(noks) == 1 and alice.nodes() == [bob.name]
        series = alice.statistics().metrics["barrel_p2p.dist.handshakes"].series
        ends = {labels: count for labels, count in series.items() if count}
        assert ends == {("outgoing", "yielded"): 1, ("outgoing", "ok"): 1}


@pytest.mark.slow
async def test_stopped_nodes_leave_no_socket_open(cluster: Cluster) -> None:
    def sockets() -> set[str]:
        gc.collect()  # the sockets that wake the watcher thread live as long as the objects of their node
        links = {os.path.realpath(path) for path in Path("/proc/self/fd").iterdir()}
        return {link for link in links if "socket:" in link}

    async def start_and_stop(cluster: Cluster) -> None:
        async with Node("alice@127.0.0.1", **cluster.options("alice")):
            pass

    before = sockets()
    await asyncio.create_task(start_and_stop(cluster))
    await until(lambda: sockets() <= before)


@pytest.mark.slow
async def test_a_node_withdraws_many_services_and_members_in_steps(cluster: Cluster) -> None:
    count = 1000

    bob, alice = await cluster.neighbours("bob", "alice")
    for number in range(count):
        pid = spawn(receive, node=bob)
        bob.registry.register(f"service {number}", pid)
        bob.groups.join("workers", pid)
    await until(lambda: len(alice.registry.list()) == len(alice.groups.members("workers")) == count)
    registry, groups, stopping = bob.registry, bob.groups, asyncio.create_task(bob.stop())
    services, members = set(), set()
    while not stopping.done():
        services.add(len(registry.list()))
        members.add(len(groups.members("workers")))
        await asyncio.sleep(0)
    await stopping
    assert len(services) > 4 and len(members) > 4
    await until(lambda: not alice.registry.list() and not alice.groups.members("workers"))


class Unhosted(Entity):
    kind = "unhosted"

    @method
    async def read(self) -> None: ...

    @method(atomic=True)
    async def write(self) -> None: ...


@pytest.mark.parametrize("name", ["read", "write"])
@pytest.mark.parametrize("count", [1, 300])  # Most of 300 calls wait for the limit of their node.
async def test_calls_of_plain_tasks_that_wait_for_an_entity_end_with_their_node(cluster, count, name):
    alice = Node("alice@127.0.0.1", **cluster.options("alice"))
    await alice.start()
    handle = Unhosted.ref("key", node=alice, timeout=None)
    calls = [asyncio.create_task(getattr(handle, name)()) for _ in range(count)]
    await asyncio.sleep(0)
    await alice.stop()
    for error in await asyncio.gather(*calls, return_exceptions=True):
        assert type(error) is CallTimeout and "not sent: alice@127.0.0.1 has stopped" in str(error)
