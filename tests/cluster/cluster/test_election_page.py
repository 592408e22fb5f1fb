"""The example of ``docs/reference/election.md``, as the page has it, with a real PostgreSQL."""

from __future__ import annotations

import asyncio
import re
from contextvars import Context
from pathlib import Path

import asyncpg
import pytest

from barrel_p2p import LockLost, exit, spawn
from harness.storage.postgres import Postgres
from harness.stories import story
from harness.waiting import until

PAGE = (Path(__file__).parents[3] / "docs/reference/election.md").read_text()


def block(language: str, containing: str) -> str:
    [code] = [code for code in re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL) if containing in code]
    return code


@pytest.fixture
def url():
    with Postgres() as server:
        yield server.new_schema()


@pytest.mark.slow
async def test_the_database_takes_the_tokens_of_a_leader_and_rejects_its_predecessor(url, cluster):
    working, stored = set(), []

    async def consume(database, fence):
        working.add(fence)
        try:
            await example["store_position"](database, 7, fence)
            stored.append(fence)
            await asyncio.Event().wait()
        finally:
            working.remove(fence)

    example = {"LockLost": LockLost, "consume": consume}
    exec(block("python", "read_feed"), example)
    first = await cluster.node("alice", lease_ms=3000)
    nodes = [first, *[await cluster.node(name, lease_ms=3000, contact_nodes=[first.name]) for name in ("bob", "carol")]]
    async with asyncpg.create_pool(url, min_size=1, max_size=2) as database:
        await database.execute(block("sql", "CREATE TABLE"))
        tokens = []
        for node in nodes[:2]:
            candidate = spawn(example["read_feed"], node, database, node=node)
            await until(lambda: stored, 40)
            exit(candidate, "shutdown")
            await until(lambda: not working, 40)
            tokens.append(stored[-1])
            stored.clear()
        old, new = tokens
        assert new.bit_length() == 73 and await database.fetchval("SELECT fence FROM feed") >= new
        for smaller in (old, new - 1):
            with pytest.raises(RuntimeError, match="another process leads now"):
                await example["store_position"](database, 8, smaller)
        assert await database.fetchval("SELECT position FROM feed") == 7


@pytest.mark.slow
@story
async def test_a_leader_whose_work_raises_gives_way(world):
    fences = []

    async def consume(database, fence):
        fences.append(fence)
        if len(fences) == 1:
            raise ValueError("a bad item")
        await asyncio.Event().wait()

    example = {"LockLost": LockLost, "consume": consume}
    exec(block("python", "read_feed"), example)
    for host in await world.cluster(3):
        await host.run(spawn, example["read_feed"], host.node, None)
    await world.until(lambda: len(fences) == 2)
    assert fences[0] < fences[1]
    assert any("a bad item" in line.text for line in world.log)


@pytest.mark.parametrize("size", [1, 3])
@story
async def test_the_loop_ends_with_its_node_as_a_plain_task_too(world, size):
    async def consume(database, fence):
        await asyncio.Event().wait()

    example = {"LockLost": LockLost, "consume": consume}
    exec(block("python", "read_feed"), example)
    host, *_ = await world.cluster(size)
    [task] = await host.run(lambda: [asyncio.create_task(example["read_feed"](host.node, None), context=Context())])
    await asyncio.sleep(15)
    assert host.node.election.is_leader("feed") == (size == 3)
    await host.stop()
    assert task.result() is None


@pytest.mark.slow
async def test_a_stop_of_the_node_ends_holders_and_waiters_that_are_no_processes(cluster):
    node = await cluster.node("alice", lease_ms=1000)
    entered = asyncio.Event()

    async def hold(name, quorum):
        async with node.election.lock(name, quorum):
            entered.set()
            await asyncio.Future()

    locks = [("held", 1), ("held", 1), ("without a quorum", 2)]
    tasks = [asyncio.create_task(hold(*lock), context=Context()) for lock in locks]
    await entered.wait()
    await node.stop()
    assert [type(error) for error in await asyncio.gather(*tasks, return_exceptions=True)] == [LockLost] * 3
