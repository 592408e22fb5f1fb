"""What a user waits for in a test, or after a start. The size is the number of nodes."""

from __future__ import annotations

import asyncio
import secrets
from contextlib import AsyncExitStack
from typing import Any

from barrel_p2p import Node, call, client, receive
from barrel_p2p.testing import LocalCluster
from barrel_p2p.testing.world import World
from benchmarks.widths.parts import Cart, Echo, enter
from benchmarks.widths.timing import COOKIE, each, group, timed


async def _save(cluster: LocalCluster) -> None:
    for node in cluster.nodes:
        node.entities.register(Cart)
    await Cart.ref(1, timeout=60).fill()


@group(3, nodes=3, has_target=True)
async def first_lock(n: int, cluster: LocalCluster) -> None:
    with timed("the first lock of a test", clock="wall"):
        await enter(cluster.nodes[0].election.lock("x", quorum=2))


@group(1, has_target=True)
async def first_reminder(n: int, cluster: LocalCluster) -> None:
    reminders = cluster.nodes[0].reminders
    has_fired = asyncio.Event()
    with timed("the first reminder of a lone node", clock="wall"):
        reminders.handle("k", lambda key, payload: has_fired.set())
        await reminders.remind_after(("k", 1), 0)
        await has_fired.wait()


@group(3, nodes=0, has_target=True)
async def first_save(n: int) -> None:
    async with LocalCluster(n) as cluster:  # It also loads the modules, which a test suite does only once.
        await asyncio.sleep(1.5)
        with timed("the first save of a kind on settled hosts", clock="wall"):
            await _save(cluster)
    with timed("a test with one save, from start to end", clock="wall"):
        async with LocalCluster(n) as cluster:
            await _save(cluster)


@group(3, 10, nodes=0)
async def testing(n: int) -> None:
    cluster = LocalCluster(n, cookie=COOKIE)
    await each("the start of a `LocalCluster`", 1, lambda _: cluster.__aenter__(), clock="wall")
    await each("its first save", 1, lambda _: _save(cluster), clock="wall")
    first = cluster.nodes[0]
    with timed("a first leader without a quorum", clock="wall"):
        first.election.lead("y", quorum=None)
        await receive()
    await asyncio.sleep(2)
    await each("`advance` by a day", 1, lambda _: cluster.advance(86_400), clock="wall")
    client_node = client(cookie=COOKIE, discovery_dir=first.options.discovery_dir, contact_nodes=[first.name])
    await each("the start of a client", 1, lambda _: client_node.start(), clock="wall")
    await each("the stop of a client", 1, lambda _: client_node.stop(), clock="wall")
    await each("the stop of a `LocalCluster`", 1, lambda _: cluster.__aexit__(None, None, None), clock="wall")


async def _start_and_stop(**options: Any) -> None:
    async with Node("alone@127.0.0.1", listen_port=0, **options):
        pass


@group(1, nodes=0)
async def default_secret(n: int) -> None:
    await _start_and_stop(data_dir="first")  # It loads the modules, and makes the user's secret.
    secret = secrets.token_urlsafe()
    given = "the start and stop of a node with a `cluster_secret`"
    await each(given, 10, lambda _: _start_and_stop(data_dir="given", cluster_secret=secret))
    await each("the same without a secret", 10, lambda _: _start_and_stop(data_dir="default"), given)


@group(1, nodes=0)
async def free_ports(n: int) -> None:
    """The called node is in no discovery directory of the client, as on another machine."""
    async with Node("seed@127.0.0.1", data_dir="seed") as seed:
        contact = {"contact_nodes": [seed.name], "peers": {seed.name: seed.listen_address}}
        async with Node("far@127.0.0.1", data_dir="far", discovery_dir="far/list", **contact) as far:
            await Echo.start(name="echo", node=far)
            await far.wait_ready()

            async def first_call(row: str, peers: dict[str, Any], beside: str | None = None) -> None:
                async with AsyncExitStack() as stack:
                    with timed(row, beside=beside, clock="wall"):
                        caller = client(contact_nodes=[seed.name], peers=contact["peers"] | peers)
                        await stack.enter_async_context(caller)
                        await call(("echo", far.name), 0, node=caller)

            await first_call("the first client of a program, until a node answers", {far.name: far.listen_address})
            await first_call(given := "a new client's first call of a given port", {far.name: far.listen_address})
            await first_call("a new client's first call of a free port", {}, given)


@group(3, 10, nodes=0)
def simulator(n: int) -> None:
    async def story(world: World) -> None:
        with timed("the start of n simulated hosts"):
            await world.cluster(n, lambda node: node.entities.register(Cart))
        await asyncio.sleep(60)
        await each("their second idle minute", 1, lambda _: asyncio.sleep(60))

    World(seed=1).play(story)
