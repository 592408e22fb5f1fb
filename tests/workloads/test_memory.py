"""The memory of a cluster should level off, so that its third day adds at most 2 %.

Three hosts and a worker do the work of a soak. A client comes and goes each hour, and the worker is replaced under a
new name every ``WORKER_HOURS``. The wall clocks, which end tombstones and past writers, live through all three days.
The timers get only ``HOUR_S`` of each hour, which is enough for a timer of an hour to end before the third day.

Much of the remaining growth is that of bounded tables which three days don't fill: the rows of past members in the
version vectors, and the codec's latest pids. ``TEST_DAYS=6`` shows more days, and compares the last two.

tracemalloc sees the objects of Python, and not the memory of SQLite or of the extension.
"""

import asyncio
import gc
import os
import tracemalloc
from pathlib import Path

import pytest

from barrel_p2p import GenServer, method, testing, via
from barrel_p2p.cluster import phash2
from barrel_p2p.cluster.placement import rendezvous
from barrel_p2p.process.signals import name_on_node
from barrel_p2p.term.types import atom_etf
from barrel_p2p.testing.world import World
from harness.internals import kernel_of
from harness.replication.past import new_host, skip_time
from soak import load

pytestmark = [pytest.mark.slow, pytest.mark.cpu_bound, pytest.mark.large]

DAYS = int(os.environ.get("TEST_DAYS", "3"))
HOUR_S = int(os.environ.get("TEST_HOUR_S", "80"))
USERS = int(os.environ.get("TEST_USERS", "4"))  # of each node in each hour
WORKER_HOURS = int(os.environ.get("TEST_WORKER_HOURS", "4"))
CODE_MS = 1_800_000
MAX_GROWTH = 0.02
NOT_OF_NODES = (str(Path(testing.__file__).parent), tracemalloc.__file__)


class Printer(GenServer):
    @method
    async def render(self, ticket):
        return ticket


class Cluster:
    def __init__(self, world, hosts):
        self._world = world
        self._hosts = hosts
        self._contacts = [host.name for host in hosts]
        self._worker = None

    async def live_an_hour(self, hour):
        ends_at = self._world.now + HOUR_S
        skip_time(self._world, 3600 - HOUR_S)
        if not hour % WORKER_HOURS:
            await self._replace_worker()
        client = await self._start(f"client-{self._world.rng.randbytes(16).hex()}")
        await client.run(load.visit, client.node, f"client {hour}")
        await self._end(client)
        hosts = [*self._hosts, self._worker]
        users = [(host, f"{host.name} {hour} {number}") for host in hosts for number in range(USERS)]
        await asyncio.gather(*(host.run(serve, host.node, user) for host, user in users))
        await asyncio.sleep(ends_at - self._world.now)

    def make_checkpoints(self):
        """A store holds its changes until the next checkpoint, so a sample would depend on when that was."""
        for host in self._hosts:
            disk = kernel_of(host.node).disk
            for path in disk._files:
                disk.ask(path)

    async def _replace_worker(self):
        former = self._worker
        self._worker = await self._start(f"worker-{self._world.rng.randbytes(5).hex()}", prepare_worker)
        if former is not None:
            await self._end(former)

    async def _start(self, name, app=None):
        host = await new_host(self._world, name).start(app, contact_nodes=self._contacts)
        await self._world.until(lambda: host.node.ready)
        return host

    async def _end(self, host):
        await host.stop()
        free_node(self._world, host)


def free_node(world, host):
    """The simulator keeps what has ended, for stories that look at it. A real machine frees it with its process."""
    [loop] = [loop for loop in world._loops if loop.name == host.name]
    world._loops.remove(loop)
    for events in world.clock._due.values():
        events[:] = [event for event in events if event[0] != loop.take]
    for ports in [ports for ports in world.links._links if host.port in ports]:
        del world.links._links[ports]
    host.disk.__init__()
    host.port.contacts = ()
    del host.node, host._options, host._rng, host._environment, host._main, host._stopping


def clear_shared_caches():
    """All simulated nodes share these bounded caches, so each ended node has left its own name there."""
    for cache in (rendezvous._scores, rendezvous._started, phash2._atom_value, atom_etf, name_on_node):
        cache.cache_clear()


def prepare_host(node):
    load.prepare_host(node)
    node.maps.open("codes", persist=True, ttl_ms=CODE_MS)


async def prepare_worker(node):
    await node.maps.open("codes", ttl_ms=CODE_MS).synced()
    await node.maps.open("sessions").synced()
    await Printer.start(name=via("pool", "printer"))


async def serve(node, user):
    await load.log_in(node, user)
    await load.buy(node, user)
    node.maps.open("codes")[user] = "1234"
    await Printer.at(via("pool", "printer")).render(user)


def memory_by_line(snapshot_file):
    lines = tracemalloc.Snapshot.load(snapshot_file).statistics("lineno")
    return {str(line.traceback): line.size for line in lines if not line.traceback[0].filename.startswith(NOT_OF_NODES)}


@pytest.mark.timeout(3600)
def test_the_third_day_adds_at_most_two_percent(tmp_path):
    async def story(world):
        cluster = Cluster(world, await world.cluster(3, prepare_host))
        for day in range(DAYS):
            for hour in range(24):
                await cluster.live_an_hour(24 * day + hour)
            cluster.make_checkpoints()
            clear_shared_caches()
            world.log.clear()
            gc.collect()
            tracemalloc.take_snapshot().dump(tmp_path / str(day))  # In memory, it would count on the next day.

    World().play(lambda world: world.cluster(1, prepare_host))  # The first node imports code, which mustn't count.
    tracemalloc.start()
    try:
        World().play(story, limit=2 * DAYS * 24 * HOUR_S)
    finally:
        tracemalloc.stop()
    days = [memory_by_line(tmp_path / str(day)) for day in range(DAYS)]
    print("kB in four nodes, after each day:", *(sum(day.values()) // 1000 for day in days))
    *_, before, after = days
    growth = {line: size - before.get(line, 0) for line, size in after.items()}
    for line in sorted(growth, key=growth.get, reverse=True)[:30]:
        print(f"{growth[line]:+8} of {after[line]:8} bytes: {line}")
    assert sum(after.values()) <= (1 + MAX_GROWTH) * sum(before.values())
