"""One key gets very many external ids while its hosts are killed. ``TEST_IDS=100000`` gives it more, and ``-s`` shows
what its first and its last calls cost."""

import asyncio
import os
import time
from statistics import mean

import pytest

from harness.cluster import ask, new_cluster
from harness.member import Tally
from harness.waiting import until

IDS = int(os.environ.get("TEST_IDS", "1500"))
KILLS = max(2, IDS // 10_000)
SAMPLE = IDS // 50
NAMES = ["ann", "bob", "eve"]


@pytest.mark.slow
@pytest.mark.timeout(150 + IDS // 50)
async def test_each_retry_gets_its_first_reply(tmp_path):
    async with new_cluster(tmp_path, limit=120 + IDS // 50) as cluster:
        contacts = [f"{name}@127.0.0.1" for name in NAMES]
        caller, hosts, seconds = await cluster.node("caller", contact_nodes=contacts), {}, []

        async def start(name):
            host = hosts[name] = await cluster.member(name, contact_nodes=contacts)
            await ask(caller, host.name, "host_tallies")

        async def kill_owners():
            for kill in range(1, KILLS + 1):
                await until(lambda kill=kill: len(seconds) >= kill * IDS // (KILLS + 1), 600)
                name = caller.entities.owner(Tally, "hot").partition("@")[0]
                await hosts[name].kill()
                await until(lambda host=hosts[name]: host.name not in caller.nodes(), 60)
                await start(name)

        def add(request_id):
            return Tally.ref("hot", timeout=100, request_id=request_id).add()

        for name in NAMES:
            await start(name)
        await Tally.ref("other", timeout=100).add()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(kill_owners())
            for number in range(IDS):
                began = time.perf_counter()
                assert await add(number) == number + 1
                seconds.append(time.perf_counter() - began)
        for number in range(IDS):
            assert await add(number) == number + 1
        assert await add("new") == IDS + 1
        first, last = mean(seconds[SAMPLE : 2 * SAMPLE]), mean(seconds[-SAMPLE:])
        print(f"early calls took {1000 * first:.2f} ms, and the last ones {1000 * last:.2f} ms")
