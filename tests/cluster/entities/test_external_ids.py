"""One key gets very many external ids while its hosts are killed.

``TEST_IDS=100000`` gives it more. ``-s`` shows what its calls then cost, beside the first ones of another key.
"""

import asyncio
import os
import time
from collections import Counter

import pytest

from harness.cluster import ask, new_cluster
from harness.member import Tally
from harness.waiting import until
from harness.wine import WINE

IDS = int(os.environ.get("TEST_IDS", "1500"))
KILLS = max(2, IDS // 10_000)
SAMPLE = IDS // 50  # The two keys take turns, so the load of the machine slows both alike.
NAMES = ["ann", "bob", "eve"]


@pytest.mark.slow
@pytest.mark.skipif(WINE, reason="Wine reports no closed UDP ports, so each kill and each early dial takes long")
@pytest.mark.timeout(150 + IDS // 50)
async def test_each_retry_gets_its_first_reply(tmp_path):
    async with new_cluster(tmp_path, limit=120 + IDS // 50) as cluster:
        contacts = [f"{name}@127.0.0.1" for name in NAMES]
        caller, hosts, counts = await cluster.node("caller", contact_nodes=contacts), {}, []

        async def start(name):
            host = hosts[name] = await cluster.member(name, contact_nodes=contacts)
            await ask(caller, host.name, "host_tallies")

        async def kill_owners():
            for kill in range(1, KILLS + 1):
                await until(lambda kill=kill: len(counts) >= kill * IDS // (KILLS + 1), 600)
                name = caller.entities.owner(Tally, "hot").partition("@")[0]
                await hosts[name].kill()
                await until(lambda host=hosts[name]: host.name not in caller.nodes(), 60)
                await start(name)

        def add(request_id, key="hot"):
            return Tally.ref(key, timeout=100, request_id=request_id).add()

        for name in NAMES:
            await start(name)
        await Tally.ref("other", timeout=100).add()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(kill_owners())
            for number in range(IDS):
                counts.append(await add(number))
        assert counts == list(range(1, IDS + 1))

        owner, seconds = caller.entities.owner, Counter()
        new = next(key for key in range(100) if owner(Tally, key) == owner(Tally, "hot"))
        for number in range(IDS, IDS + SAMPLE):
            for key in "hot", new:
                began = time.perf_counter()
                await add(number, key)
                seconds[key] += time.perf_counter() - began
        print(f"its calls cost {seconds['hot'] / seconds[new]:.2f} times the first {SAMPLE} of another key")

        assert [await add(number) for number in range(IDS)] == counts
        assert await add("new") == IDS + SAMPLE + 1
