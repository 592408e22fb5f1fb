"""Busy workers, many clients and replaced pods."""

import asyncio

import pytest

from barrel_p2p.testing.world import World
from workloads import program
from workloads.checker import Costs
from workloads.simulated import Workload, do, members, seeds

pytestmark = [pytest.mark.slow, pytest.mark.cpu_bound]
SLOW = pytest.mark.slow

#: Each returns the length of a job, and of the pause after it.
RHYTHMS = {
    "now and then": lambda rng: (rng.uniform(1, 5), rng.uniform(10, 30)),
    "random": lambda rng: (rng.uniform(0.1, 5), rng.uniform(0.01, 1)),
    "steady 0.1 s": lambda rng: (0.1, 0.01),
    "steady 1 s": lambda rng: (1, 0.01),
    "steady 2 s": lambda rng: (2, 0.01),
    "steady 5 s": lambda rng: (5, 0.01),
}


async def work(world, host, rhythm):
    await asyncio.sleep(world.rng.uniform(0, sum(rhythm(world.rng))))
    while True:
        job_s, pause_s = rhythm(world.rng)
        host.block(job_s)
        await asyncio.sleep(job_s + pause_s)


@pytest.mark.costly
@seeds
@pytest.mark.parametrize(
    ("size", "rhythm", "budget"),
    [
        *(pytest.param(4, rhythm, Costs(kb_per_s=6, connections=3), id=f"4 {rhythm}") for rhythm in RHYTHMS),
        # A handshake times out with two warnings if the pauses of both nodes fall into one of its steps.
        pytest.param(
            20, "now and then", Costs(40, 19, changed_neighbours=20, log_lines=6), id="20 now and then", marks=SLOW
        ),
        # Most neighbours are often silent here, so nodes look for others.
        pytest.param(12, "random", Costs(30, 11, changed_neighbours=60, log_lines=30), id="12 random", marks=SLOW),
    ],
)
def test_workers_whose_loops_block(seed, size, rhythm, budget):
    async def story(world):
        (web, *workers), _ = await members(world, size)
        for worker in workers:
            await do(worker, program.serve)
        await do(workers[-1], program.want_name)
        await asyncio.sleep(30)
        workload = Workload(world, web)
        await workload.add(web, *workers)
        jobs = [asyncio.create_task(work(world, worker, RHYTHMS[rhythm])) for worker in workers]
        await asyncio.gather(
            do(web, program.publish, 90, 1000, 1),
            do(web, program.call_pool, 15, 3, 30),
            do(web, program.want_name, 3, 15),
        )
        for job in jobs:
            job.cancel()
        await asyncio.sleep(12)
        workload.judge(budget)

    World(seed).play(story)


@pytest.mark.large
@seeds
def test_a_hundred_clients_call_subscribe_and_are_replaced(seed):
    async def story(world):
        servers, contacts = await members(world, 3, program.serve)
        clients = [await world.client(contact_nodes=contacts) for _ in range(100)]
        await asyncio.sleep(3)
        workload = Workload(world, clients[0])
        await workload.add(*servers, *clients)

        async def replace(old):
            await asyncio.sleep(world.rng.uniform(0, 4))
            await workload.stop(old)
            new = await world.client(contact_nodes=contacts)
            await workload.add(new)
            await do(new, program.call_pool, 2, 0.5)

        await asyncio.gather(
            do(clients[0], program.publish, 40, 100, 0.2),
            *(do(client, program.call_pool, 3, 2) for client in clients[:90]),
            *map(replace, clients[90:]),
        )
        await asyncio.sleep(4)
        workload.judge(Costs(kb_per_s=800, connections=112))

    World(seed).play(story)


@pytest.mark.costly
@seeds
def test_pods_are_replaced_under_new_names(seed):
    async def story(world):
        servers, contacts = await members(world, 3)
        web = await world.client(contact_nodes=contacts)
        workload = Workload(world, web)
        await workload.add(web, *servers)

        async def start_pod():
            pod = await world.start(f"shop-{world.rng.randbytes(5).hex()}", program.serve, contact_nodes=contacts)
            await world.until(lambda: pod.node.ready)
            await workload.add(pod)
            await do(pod, program.want_name)
            return pod

        await do(servers[0], program.want_name)
        pods = [await start_pod() for _ in range(2)]
        load = asyncio.gather(do(web, program.publish, 60, 1000, 0.5), do(web, program.call_pool, 120, 0.25))
        while not load.done():
            pods.append(await start_pod())
            await asyncio.sleep(1)
            await workload.stop(pods.pop(0))
        await load
        await asyncio.sleep(12)
        workload.judge(Costs(kb_per_s=40, connections=7))

    World(seed).play(story)
