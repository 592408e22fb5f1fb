"""Names, locks, groups, maps, topics and reminders."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from barrel_p2p import Node, call, send, spawn, via
from barrel_p2p.testing import LocalCluster
from benchmarks.widths.parts import (
    CALL,
    COMMIT,
    INSERT,
    SCAN,
    Echo,
    enter,
    redis_port,
    time_plain_calls,
    time_sqlite,
    wait,
)
from benchmarks.widths.timing import each, group, leave_out, repeat, report, timed, until

PG_LOOKUP: Final = Path(__file__).parents[1] / "pg_lookup.escript"
TURNS: Final = 50  # of a lock
SPREAD_S: Final = 0.2  # for news to reach idle nodes on loopback


@group(100, 3000, nodes=3)
async def global_names(n: int, cluster: LocalCluster) -> None:
    ours, theirs = (node.global_ for node in cluster.nodes[:2])
    await ours.sync()
    pids = [spawn(wait) for _ in range(n + 100)]
    with timed("`register_name`, n at once", n):
        await asyncio.gather(*(ours.register_name(name, pids[name]) for name in range(n)))
    await each("`register_name` beside n names", 100, lambda number: ours.register_name(n + number, pids[n + number]))
    repeat("`whereis_name`", n, theirs.whereis_name)
    with timed("the exit of a named process", len(pids)):
        for pid in pids:
            send(pid, 0)
        await until(lambda: not theirs.registered_names())


@group(1, 10, nodes=3, name="locks_on_three_nodes", lease_ms=2000)
@group(1, 10, name="locks_on_one_node", lease_ms=2000)
async def locks(n: int, cluster: LocalCluster) -> None:
    from redis.asyncio import Redis

    rival = "a lock of one Redis"
    with redis_port() as port:
        if port is not None:
            async with Redis(host="127.0.0.1", port=port) as client:
                await each(rival, 100, lambda _: enter(client.lock("x")))
    nodes = cluster.nodes
    quorum = len(nodes) // 2 + 1
    await enter(nodes[0].election.lock("x", quorum=quorum))

    async def take_turns(task: int, lock: Callable[[Node, int], Any]) -> None:
        node = nodes[task % len(nodes)]
        async with node.process():
            for _ in range(TURNS // n):
                await enter(lock(node, task))

    with timed("`election.lock`, a turn among n tasks", TURNS, rival):
        await asyncio.gather(
            *(take_turns(task, lambda node, _: node.election.lock("x", quorum=quorum)) for task in range(n))
        )
    with timed("`global_.trans`, a turn among n tasks", TURNS, rival):
        await asyncio.gather(*(take_turns(task, lambda node, id: node.global_.trans(("x", id))) for task in range(n)))


@group(10, 1000, nodes=3)
async def elections(n: int, cluster: LocalCluster) -> None:
    alice, bob, _ = cluster.nodes
    with timed("`election.lead`, until a peer knows", n):
        for name in range(n):
            alice.election.lead(name, quorum=None)
        await until(lambda: bob.election.leader(n - 1))
    await asyncio.sleep(1)
    repeat("`election.leader`", 5000, lambda number: bob.election.leader(number % n))
    await each("an idle second with n leaders", 1, lambda _: asyncio.sleep(1))
    repeat("`placement.place` with a key of n bytes", 5000, lambda _: alice.placement.place("k" * n))


@group(10, 1000, nodes=3, lease_ms=2000, name="leaders_with_a_quorum")
async def leaders(n: int, cluster: LocalCluster) -> None:
    alice, bob, _ = cluster.nodes
    for name in range(n):
        alice.election.lead(name, quorum=2)
    await until(lambda: all(map(bob.election.leader, range(n))))
    await asyncio.sleep(2)
    await each("an idle second with n leaders and a lease of 2 s", 4, lambda _: asyncio.sleep(1))


@group(3, 10, nodes=0)
async def pool_choices(n: int) -> None:
    async with LocalCluster(n + 1) as cluster:
        caller, *workers = cluster.nodes
        for number, node in enumerate(workers):
            await Echo.start(name=via("pool", "echo", meta={"zone": number % 2}), node=node)
        await until(lambda: len(caller.registry.lookup("echo")) == n)

        def ask(number: int, **choice: Any) -> object:
            return call(via("pool", "echo", **choice), number, node=caller)

        await asyncio.gather(*map(ask, range(10 * n)))
        await each(plain := "a call to a pool of n instances", 2000, ask)
        await each("the same with `where`", 2000, lambda number: ask(number, where={"zone": 0}), plain)
        await each("the same with `prefer`", 2000, lambda number: ask(number, prefer={"zone": 0}), plain)


@group(100, 10_000, nodes=2, has_target=True)
async def groups(n: int, cluster: LocalCluster) -> None:
    ours, theirs = (node.groups for node in cluster.nodes)
    await time_plain_calls(*cluster.nodes)
    pids = [spawn(wait) for _ in range(n + 200)]
    with timed("`groups.join`, until the peer knows", n, CALL):
        for pid in pids[:n]:
            ours.join("all", pid)
        ours.join("last", pids[0])
        await until(lambda: theirs.members("last"))
    members = set(pids[:n])
    repeat(copy := "`list(set)`", 200, lambda _: list(members))
    repeat("`groups.members`", 200, lambda _: theirs.members("all"), copy)
    repeat("`groups.local_members`", 50, lambda _: ours.local_members("all"), copy)

    async def join_and_copy(number: int) -> None:
        ours.join("few", pids[n + number])
        await anext(few)
        list(members)

    await anext(few := theirs.watch("few"))
    await each(small := "the same in a small group, and `list(set)`", 100, join_and_copy)
    await anext(watch := theirs.watch("all"))
    row = "a change that a watch of the group sees"
    await each(row, 100, lambda number: ours.join("all", pids[n + 100 + number]) or anext(watch), small)


def _time_pg(row: str, n: int) -> None:
    if shutil.which("escript") is None:
        leave_out("pg", "it needs Erlang")
    else:
        report(row, float(subprocess.check_output(["escript", PG_LOOKUP, str(n)])))


@group(10, 10_000, nodes=2, has_target=True)
async def registry(n: int, cluster: LocalCluster) -> None:
    _time_pg(rival := "`pg:get_members` of OTP", n)
    ours, theirs = (node.registry for node in cluster.nodes)
    await time_plain_calls(*cluster.nodes)
    names = [f"user:{number}" for number in range(n)]
    for name in names:
        ours.register(name, spawn(wait))
    await until(lambda: all(map(theirs.lookup, reversed(names))))
    asked = names * (100_000 // n)
    with timed("`registry.lookup`", len(asked), rival):
        for name in asked:
            theirs.lookup(name)
    await each("`registry.whereis`", 1000, lambda _: theirs.whereis(names[0]))
    await anext(watch := theirs.watch(names[0]))
    row = "an update that a watch of the registry sees"
    await each(row, 100, lambda number: ours.update(names[0], {"load": number}) or anext(watch), CALL)
    with timed("`registry.list`, per name", n):
        theirs.list()


@group(1000, 100_000, nodes=2)
async def maps(n: int, cluster: LocalCluster) -> None:
    alice, bob = cluster.nodes
    data = time_sqlite(n)
    ours = alice.maps.open("m", persist=True)
    with timed("`update` of a persistent map, per key", n, INSERT):
        ours.update(data)
    with timed("`dict(map)`, per key", n, SCAN):
        dict(ours)
    alice.maps.close("m")
    with timed("opening a persistent map, per key", n, SCAN):
        ours = alice.maps.open("m", persist=True)
    with timed("a new copy until `synced`, per key", n):
        theirs = bob.maps.open("m")
        await theirs.synced()
    watch = theirs.watch_all()
    await each("`watch_all`, per present key", n, lambda _: anext(watch), SCAN)
    await time_plain_calls(alice, bob)
    await each("a write that `watch_all` sees", 50, lambda key: ours.update({key: key}) or anext(watch), CALL)
    with timed("`clear`, per key", n):
        ours.clear()


@group(100, 10_000, nodes=2, has_target=True)
async def flush(n: int, cluster: LocalCluster) -> None:
    ours, theirs = (node.maps.open("m") for node in cluster.nodes)
    await theirs.synced()
    ours.update(dict.fromkeys(range(n), 0))
    await ours.flush()
    await time_plain_calls(*cluster.nodes)
    await each("a write with `flush`", 300, lambda key: ours.update({key: 1}) or ours.flush(), CALL)


@group(100, 10_000, nodes=2)
async def map_defaults(n: int, cluster: LocalCluster) -> None:
    alice, bob = cluster.nodes
    ours = await alice.maps.aopen("m")
    repeat(write := "the write of a new key", n, lambda key: ours.__setitem__(key, 0))
    repeat("`setdefault` of a new key", n, lambda key: ours.setdefault(n + key, 0), write)
    repeat(read := "the read of a key", n, lambda key: ours[key])
    repeat("`setdefault` of a present key", n, lambda key: ours.setdefault(key, 0), read)
    await each("`aopen` of a map with 2n keys", 1, lambda _: bob.maps.aopen("m"), clock="wall")


@group(100, 10_000, nodes=2)
async def expiring_keys(n: int, cluster: LocalCluster) -> None:
    plain, _ = [await node.maps.aopen("plain") for node in cluster.nodes]
    expiring, _ = [await node.maps.aopen("expiring", ttl_ms=3_600_000) for node in cluster.nodes]
    repeat(write := "a write without `ttl_ms`", n, lambda key: plain.__setitem__(key, 0))
    repeat("a write with `ttl_ms`", n, lambda key: expiring.__setitem__(key, 0), write)
    repeat(read := "a read without `ttl_ms`", 50_000, lambda number: plain[number % n])
    repeat("a read with `ttl_ms`", 50_000, lambda number: expiring[number % n], read)
    repeat(size := "`len` without `ttl_ms`", 1000, lambda _: len(plain))
    repeat("`len` with `ttl_ms`", 1000, lambda _: len(expiring), size)


@dataclass(frozen=True)
class Route:
    model: str
    weights: list[int]


@group(1, 1000, nodes=2)
async def frozen_objects(n: int, cluster: LocalCluster) -> None:
    routes, _ = [await node.maps.aopen("routes") for node in cluster.nodes]
    fields = {"model": "small", "weights": list(range(n))}
    route = Route(**fields)
    repeat(write := "the write of a dict with n items", 200, lambda key: routes.__setitem__(key, fields))
    repeat(first := "the first read of that dict", 200, lambda key: routes[key])
    repeat(read := "the read of that dict", 10_000, lambda number: routes[number % 200])
    repeat("the write of a frozen object", 200, lambda key: routes.__setitem__(200 + key, route), write)
    repeat("the first read of a frozen object", 200, lambda key: routes[200 + key], first)
    repeat("the read of a frozen object", 10_000, lambda number: routes[200 + number % 200], read)


async def _time_topics(name: str, sender: Any, receiver: Any, topics: list[str]) -> None:
    async with AsyncExitStack() as stack:
        with timed(f"{name}: `listen`", len(topics)):
            listeners = [await stack.enter_async_context(receiver.listen(topic)) for topic in topics]
            await asyncio.sleep(SPREAD_S)
        with timed(f"{name}: a delivery", 5 * len(topics)):
            for _ in range(5):
                for topic in dict.fromkeys(topics):
                    sender.broadcast(topic, 1)
                for listener in listeners:
                    await anext(listener)
        with timed(f"{name}: the end of a listener", len(topics)):
            await stack.aclose()
            await asyncio.sleep(SPREAD_S)


@group(100, 10_000, nodes=3)
async def topics(n: int, cluster: LocalCluster) -> None:
    alice, bob, _ = cluster.nodes
    await _time_topics("pubsub with n topics", alice.pubsub, bob.pubsub, [str(number) for number in range(n)])
    await _time_topics("pubsub with n listeners", alice.pubsub, bob.pubsub, ["one"] * n)
    await _time_topics("gossip with n listeners", alice.gossip, bob.gossip, ["one"] * n)


@group(100, 3000, nodes=3)
async def reminders(n: int, cluster: LocalCluster) -> None:
    time_sqlite(1)
    fired = set()
    for node in cluster.nodes:
        node.reminders.handle("k", lambda key, payload: fired.add(key))
    ours = cluster.nodes[0].reminders
    with timed("`remind_after`, n at once", n, COMMIT):
        await asyncio.gather(*(ours.remind_after(("k", number), 3600) for number in range(n)))
        await asyncio.sleep(SPREAD_S + n / 1000)
    await each("`remind_after` beside n", 100, lambda number: ours.remind_after(("k", n + number), 3600), COMMIT)
    await each("`reminders.cancel` beside n", 100, lambda number: ours.cancel(("k", n + number)), COMMIT)
    with timed("setting and running a reminder, n at once", n):
        await asyncio.gather(*(ours.remind_after(("k", number), 0) for number in range(n)))
        await until(lambda: len(fired) == n)
