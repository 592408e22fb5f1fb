"""Entities, their states, and jobs."""

from __future__ import annotations

import asyncio
from pathlib import Path

import barrel_p2p as bp
from barrel_p2p.testing import LocalCluster
from benchmarks.widths.parts import INSERT, SCAN, Cart, Echo, call_carts, drain, time_sqlite
from benchmarks.widths.timing import each, group, repeat, timed, until


@group(100, 10_000)
async def running_entities(n: int, cluster: LocalCluster) -> None:
    [node] = cluster.nodes
    await each(start := "`GenServer.start`", 1000, lambda _: Echo.start())
    node.entities.register(Cart)
    await Cart.ref(-1).touch()
    with timed("the activation of an entity", n, start):
        await call_carts(n, "touch")
    with timed("a call of a running entity", n):
        await call_carts(n, "touch")
    with timed("a graceful stop, per running entity", n):
        await node.stop()


@group(100, 3000, nodes=2)
async def moving_entities(n: int, cluster: LocalCluster) -> None:
    alice, bob = cluster.nodes
    alice.entities.register(Cart)
    await call_carts(n, "touch")
    await asyncio.sleep(1)
    await each("an idle second with n entities", 1, lambda _: asyncio.sleep(1))
    with timed("a move to a new host, per entity", n // 3):
        bob.entities.register(Cart)
        await until(lambda: len(bob.entities.running("cart")) >= n // 3)
    await asyncio.sleep(2)
    await each("the graceful stop of that host", 1, lambda _: cluster.stop(bob), clock="wall")


@group(100, 3000, nodes=3, name="states_on_three_hosts")
@group(100, 10_000, name="states_on_one_host")
async def states(n: int, cluster: LocalCluster) -> None:
    time_sqlite(n)
    for node in cluster.nodes:
        node.entities.register(Cart, idle_timeout=0.2)
    entities = cluster.nodes[0].entities
    await call_carts(n, "fill")
    await until(lambda: not any(node.entities.running("cart") for node in cluster.nodes))
    for listing in (entities.keys, entities.states):
        with timed(f"`entities.{listing.__name__}`, per key", n, SCAN):
            assert len(await drain(listing("cart"))) == n
    with timed("`entities.backup`, per key", n, SCAN):
        await entities.backup("cart", Path("carts.backup"))
    with timed("`entities.restore`, per key", n, INSERT):
        await entities.restore("cart", Path("carts.backup"), overwrite=True)
    with timed("the restart of a host, until it is ready", clock="wall"):
        node = await cluster.restart(cluster.nodes[-1])
        node.entities.register(Cart)
        await Cart.ref(1, node=node, timeout=60).touch()
        await node.wait_ready()


@group(100, 3000)
async def external_ids(n: int, cluster: LocalCluster) -> None:
    def refill(number: int) -> object:
        return Cart.ref(1, request_id=f"order-{number}").refill()

    cluster.nodes[0].entities.register(Cart)
    await Cart.ref(0).refill()
    await each(plain := "an atomic call without an external id", 200, lambda _: Cart.ref(0).refill())
    for number in range(n):
        await refill(number)
    await each("a call with a new external id, after n", 200, lambda number: refill(n + number), plain)
    await each("a retry with one of the oldest of n ids", 100, refill, plain)


class Job(bp.Entity):
    kind = "job"
    finished = 0

    async def init(self, key: int, state: int | None = None) -> None:
        pass

    @bp.method(atomic=True)
    async def submit(self) -> None:
        await self.remind_after("run", 0)

    async def handle_reminder(self, name: str) -> None:
        if self.key == -1:
            repeat("`attempt`", 10_000, lambda _: bp.attempt())
        await self.save(bp.attempt())
        Job.finished += 1


class ConcurrentJob(Job):
    kind = "concurrent_job"
    concurrent_reminders = True


class LimitedJob(Job):
    kind = "limited_job"
    max_running_reminders = 8


async def _run_jobs(kind: type[Job], keys: range) -> None:
    goal = Job.finished + len(keys)
    for first in range(0, len(keys), 100):
        await asyncio.gather(*(kind.ref(key, timeout=60).submit() for key in keys[first : first + 100]))
    await until(lambda: Job.finished >= goal)


@group(100, 3000)
async def jobs(n: int, cluster: LocalCluster) -> None:
    for kind in (Cart, Job, ConcurrentJob, LimitedJob):
        cluster.nodes[0].entities.register(kind)
    await Cart.ref(-1).refill()
    await _run_jobs(Job, range(-1, 0))
    await _run_jobs(ConcurrentJob, range(-2, -1))
    await _run_jobs(LimitedJob, range(-2, -1))
    with timed(call := "an atomic call that saves, without a reminder", n):
        await call_carts(n, "refill")
    with timed("a job, from its submit to its saved result", n, call):
        await _run_jobs(Job, range(n))
    with timed("a job with `concurrent_reminders`", n, call):
        await _run_jobs(ConcurrentJob, range(n))
    with timed("a job with `max_running_reminders`", n, call):
        await _run_jobs(LimitedJob, range(n))
