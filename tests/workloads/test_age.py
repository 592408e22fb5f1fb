"""A cluster that has run for a year costs what it did on its second day.

Five nodes use all features. Each day, four of them are replaced under new names, and clients come and go. The wall
clocks jump from day to day. ``TEST_DAYS=400`` lets the cluster live through more days.
"""

import asyncio
import os
from contextlib import contextmanager
from dataclasses import asdict, dataclass

import pytest

from barrel_p2p.replication.replica import VECTOR_PERIOD_S
from barrel_p2p.testing.world import World
from harness.features import ROWS, Shop, Uses, use
from harness.replication.past import DAY_S, YEAR, count_disk_writes, give_past, new_host, skip_time, states_with_past
from workloads.simulated import seeds

pytestmark = [pytest.mark.slow, pytest.mark.cpu_bound, pytest.mark.large]

DAYS = int(os.environ.get("TEST_DAYS", "10"))
SETTLE_S = 2 * VECTOR_PERIOD_S  # until the nodes have forgotten the day's pods, as far as they do that by a timer
IDLE_S = 2 * VECTOR_PERIOD_S
REPEATS = 20  # of a write, and of a reminder
JOIN_BYTES = 100  # for each past member, in each of the version vectors
VECTORS = 3  # of two maps and the reminders


@dataclass
class Bytes:
    """What the whole cluster sends or writes."""

    idle_traffic_per_s: float
    idle_disk_per_s: float
    write: float
    reminder: float
    join: float  # to and from a new pod in its first seconds


#: How many times as high as on the second day each may be.
FACTORS = {"idle_traffic_per_s": 1.25, "idle_disk_per_s": 2, "write": 1.25, "reminder": 1.25}


def stock_of(node):
    return node.maps.open("stock", persist=True)


def knows_a_year(host):
    return {name: len(list(state.seen.items())) > YEAR for name, state in states_with_past(host).items()}


class AgingCluster:
    def __init__(self, world, disk_writes):
        self._world = world
        self._disk_writes = disk_writes
        self._steady = world.host("shop")
        self._shop = Shop(quorum=4, entity_hosts=world.hosts, bulk=b"")
        self._pods = []

    @property
    def hosts(self):
        return [self._steady, *self._pods]

    async def start(self):
        await self._steady.start(self._program)
        for _ in range(4):
            await self._start_pod()

    async def _program(self, node):
        stock_of(node)
        await self._shop.open(node)

    async def _start_pod(self):
        pod = new_host(self._world, f"shop-{self._world.rng.randbytes(5).hex()}")
        self._pods.append(pod)
        await pod.start(self._program, contact_nodes=[self._steady.name])
        await self._world.until(lambda: pod.node.ready)
        await asyncio.sleep(3)
        assert knows_a_year(pod) == knows_a_year(self._steady)
        await pod.run(stock_of(pod.node).update, tea=0)

    async def live_a_day(self):
        skip_time(self._world, DAY_S)
        for _ in range(4):
            await self._start_pod()
            await self._pods.pop(0).stop()
            await self._visit()
        here, there = self._world.rng.sample(self.hosts, 2)
        uses = Uses(self._shop, here.node, there.node, lambda: [host.node for host in self.hosts])
        await asyncio.gather(*(use(here, uses, row, self._shop) for row in ROWS))

    async def _visit(self):
        async def script(node):
            await stock_of(node).synced()
            stock_of(node)["visitor"] = 1
            node.registry.register("script")
            await node.reminders.remind_after(("restock", node.name), 1, "visit")

        client = new_host(self._world, f"client-{self._world.rng.randbytes(16).hex()}")
        await client.start(script, contact_nodes=[self._steady.name])
        await client.stop()

    async def measure(self):
        await asyncio.sleep(SETTLE_S)
        self._disk_writes.clear()
        with self._traffic() as idle:
            await asyncio.sleep(IDLE_S)
        idle_disk = sum(size for _, size in self._disk_writes)

        writer = self._steady
        with self._traffic(lambda _, __, data: b"tea" in data) as writes:
            for number in range(REPEATS):
                await writer.run(stock_of(writer.node).update, tea=number)
                await asyncio.sleep(0.1)
        with self._traffic() as reminders:
            for number, host in zip(range(REPEATS), self.hosts * REPEATS, strict=False):
                await host.run(host.node.reminders.remind_after, ("restock", number), 3600, "measured")
                await asyncio.sleep(2)
        others = {host.name for host in self.hosts}
        with self._traffic(lambda sender, receiver, _: not others >= {sender, receiver}) as join:
            await self._start_pod()
        await self._pods.pop(0).stop()
        per_second = (sum(idle) / IDLE_S, idle_disk / IDLE_S)
        return Bytes(*per_second, sum(writes) / REPEATS, sum(reminders) / REPEATS, sum(join))

    @contextmanager
    def _traffic(self, counts=lambda sender, receiver, data: True):
        sizes = []
        self._world.links.tap = lambda *message: sizes.append(len(message[2]) if counts(*message) else 0)
        yield sizes
        self._world.links.tap = None


@seeds
def test_a_cluster_with_a_years_past_costs_what_it_did_on_its_second_day(seed, monkeypatch):
    async def story(world):
        cluster = AgingCluster(world, count_disk_writes(monkeypatch))
        await cluster.start()
        await cluster.live_a_day()
        young = await cluster.measure()
        give_past(cluster.hosts)
        for _ in range(DAYS - 2):
            await cluster.live_a_day()
        old = await cluster.measure()
        return asdict(young), asdict(old)

    young, old = World(seed).play(story, limit=DAYS * DAY_S)
    print(", ".join(f"{cost} {young[cost]:.0f} -> {old[cost]:.0f}" for cost in young))
    assert not [cost for cost, factor in FACTORS.items() if old[cost] > factor * young[cost]]
    assert old["join"] <= young["join"] + JOIN_BYTES * YEAR * VECTORS
