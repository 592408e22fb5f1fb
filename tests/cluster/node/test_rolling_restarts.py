"""Nodes that stop in order, or restart in turn, while others call them."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import pytest

from barrel_p2p import NOREPLY, CallError, GenServer, Node, NoProc, call, monitor, process_flag, reply, via
from barrel_p2p.distribution.connect.connections import Connections
from barrel_p2p.distribution.connect.establish import Accepting
from barrel_p2p.overlay.service import Overlay
from harness.cluster import Cluster
from harness.internals import runtime_of, service_of
from harness.process.processes import Several
from harness.waiting import until

RESTARTS = 20
SERVICE = via("registry", "echo")


class Echo(GenServer):
    """Answers after a while, so that calls are in progress at any time."""

    async def handle_call(self, request: Any, from_: Any) -> Any:
        await asyncio.sleep(0.005)
        return request


@pytest.mark.slow
async def test_no_call_is_lost_while_nodes_restart_in_turn(cluster: Cluster) -> None:
    """The callers use the name of the service, and proxies. Nodes close the connections that they don't need."""
    options = {"active_size": 3, "dist_gc_sweep_period_ms": 20, "dist_gc_min_age_ms": 20}

    clients = await cluster.neighbours("alice", "bob", "carol", **options)

    async def started(name: str) -> Node:
        node = Node(f"{name}@127.0.0.1", **cluster.options(name, **options))
        await node.start()
        node.registry.register("echo", await Echo.start(node=node))
        await node.join(clients[0].name)
        return node

    def others_are_known(leaving: Node) -> bool:
        """Whether each client can find a service that lives when this node is gone."""
        alive = [node.registry.lookup_local("echo") for node in nodes if node is not leaving]
        return all(any(service in alive for service in client.registry.lookup("echo")) for client in clients)

    async def calls(client: Node, to: Any) -> int:
        number = 0
        while not done:
            number += 1
            assert await call(to, number, node=client) == number
        return number

    done = False
    names = ["x1", "x2", "x3", "x4"]
    nodes = [await started(name) for name in names]
    try:
        async with asyncio.TaskGroup() as group:
            proxies = [await client.registry.proxy("echo") for client in clients]
            ways = [(client, to) for client in clients for to in (SERVICE, *proxies)]
            callers = [group.create_task(calls(*way)) for way in ways]
            for restart in range(RESTARTS):
                which = restart % len(nodes)
                await until(partial(others_are_known, nodes[which]))
                await nodes[which].stop()
                nodes[which] = await started(names[which])
            done = True
        assert all(caller.result() > RESTARTS for caller in callers)
        assert sum(service_of(client, Overlay).idle.closed for client in clients) > 0
    finally:
        for node in nodes:
            await node.stop()


class Late(GenServer):
    """Replies to the call ``later`` after the next call, and never to ``never``."""

    async def init(self) -> None:
        self.waiting: list[Any] = []

    async def handle_call(self, request: Any, from_: Any) -> Any:
        if request in ("later", "never"):
            self.waiting += [from_] if request == "later" else []
            return NOREPLY
        await asyncio.sleep(0.1)
        for caller in self.waiting:
            asyncio.get_running_loop().call_later(0.1, reply, caller, "late")
        return request


async def test_a_node_that_stops_finishes_the_calls_of_others(cluster: Cluster) -> None:
    async def work() -> str:
        await asyncio.sleep(0.2)
        return "worked"

    alice = await cluster.node("alice")
    async with Node("guest@127.0.0.1", **cluster.options("guest")) as guest:
        guest.export(work, module="m")
        await alice.connect(guest.name)
        server = await Late.start_link()  # it ends with the block
        running = [asyncio.create_task(call(server, request, node=alice)) for request in ("later", "one", "two")]
        running.append(asyncio.create_task(alice.rpc(guest.name, "m", "work")))
        await until(lambda: runtime_of(guest).count_links_and_monitors(alice.name) == len(running))
    assert await asyncio.gather(*running) == ["late", "one", "two", "worked"]


@pytest.mark.slow
@pytest.mark.parametrize("caller", ["alice", "bob", "guest"])
async def test_a_node_that_stops_finishes_the_calls_that_come_through_a_proxy(cluster: Cluster, caller: str) -> None:
    guest, alice, bob = await cluster.neighbours("guest", "alice", "bob")
    server = await Late.start(node=guest)
    guest.registry.register("late", server)
    await until(lambda: alice.registry.lookup("late"))
    proxy = await alice.registry.proxy("late")
    node = {"alice": alice, "bob": bob, "guest": guest}[caller]
    calls = [asyncio.create_task(call(proxy, request, node=node)) for request in ("later", "one", "two")]
    await until(lambda: len(runtime_of(guest).processes[server.id].mailbox) == 1)  # "two", while "one" is handled
    await guest.stop()
    if node is not guest:
        assert await asyncio.gather(*calls) == ["late", "one", "two"]
    with pytest.raises(NoProc):
        await call(proxy, "four", node=alice)
    await asyncio.gather(*calls, return_exceptions=True)


async def test_a_call_whose_connection_is_being_made_is_finished_as_well(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def arrives(self: Connections, accepting: Accepting) -> int:
        arriving.set()
        return arrived(self, accepting)

    arriving, arrived = asyncio.Event(), Connections.arrived
    monkeypatch.setattr(Connections, "arrived", arrives)
    guest = await cluster.node("guest")
    alice = await cluster.node("alice")
    server = await Echo.start(node=guest)
    guest.registry.register("echo", server)
    calling = asyncio.create_task(call(server, 7, node=alice))
    await arriving.wait()
    await guest.stop()
    assert await calling == 7


class Lingering(Echo):
    """Takes its time to end."""

    async def init(self, ending: asyncio.Event, ended: asyncio.Event) -> None:
        process_flag("trap_exit", True)
        self.ending, self.ended = ending, ended

    async def terminate(self, reason: Any) -> None:
        self.ending.set()
        await self.ended.wait()


async def test_a_call_to_a_service_that_is_ending_goes_to_another_one(cluster: Cluster) -> None:
    alice, bob, guest = [await cluster.node(name) for name in ("alice", "bob", "guest")]
    ending, ended = asyncio.Event(), asyncio.Event()
    servers = [await Lingering.start(ending, ended, node=guest), await Echo.start(node=bob)]
    guest.registry.register("echo", servers[0])
    stopping = asyncio.create_task(guest.stop())
    await ending.wait()
    assert await call(via(Several(*servers), "echo"), 1, node=alice) == 1
    ended.set()
    await stopping


async def test_a_node_that_stops_waits_for_nothing_but_calls_and_not_for_ever(cluster: Cluster) -> None:
    alice = await cluster.node("alice")
    for limit in (60.0, 0.1):
        guest = Node("guest@127.0.0.1", **cluster.options("guest"), drain_timeout_ms=int(limit * 1000))
        await guest.start()
        server = await Late.start(node=guest)
        monitor(server)
        assert await call(server, "one") == "one"
        if limit < 1:
            endless = asyncio.create_task(call(server, "never", timeout=None, node=alice))
            await until(lambda guest=guest: runtime_of(guest).count_links_and_monitors(alice.name) == 2)
        async with asyncio.timeout(10):
            await guest.stop()
    with pytest.raises(CallError):
        await endless
