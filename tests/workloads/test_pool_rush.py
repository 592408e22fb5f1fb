"""A rush that fits: the workers can answer all calls in time, but only if none of them idles."""

import asyncio

import pytest

from barrel_p2p import GenServer
from barrel_p2p.testing.world import World
from workloads import program
from workloads.checker import Costs
from workloads.simulated import Workload, do, members, seeds

pytestmark = [pytest.mark.slow, pytest.mark.cpu_bound]


class SlowOrders(GenServer):
    async def handle_call(self, request, from_):
        await asyncio.sleep(1.4)  # Three in a row fit the default timeout.
        return request


@seeds
def test_clients_that_call_at_the_same_moment_are_all_answered(seed):
    async def story(world):
        workers, contacts = await members(world, 4, lambda node: SlowOrders.start(name=program.POOL))
        clients = [await world.client(contact_nodes=contacts) for _ in range(3 * len(workers))]
        await asyncio.sleep(3)
        workload = Workload(world, clients[0])
        await workload.add(*workers, *clients)
        publishing = do(clients[0], program.publish, 20, 100, 1)
        for _ in range(5):
            await asyncio.gather(*(do(client, program.call_pool, 1, 0) for client in clients))
        await publishing
        workload.judge(Costs(kb_per_s=10, connections=15))

    World(seed).play(story)
