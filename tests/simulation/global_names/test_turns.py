"""The tasks of one process take turns in ``trans``."""

import asyncio
from contextlib import AsyncExitStack, suppress
from random import Random

import pytest

from barrel_p2p import CallTimeout, self_pid, spawn
from barrel_p2p.testing.world import World
from harness.samples import seeds
from harness.stories import story


async def is_free(host):
    async def attempt():
        lock = ("balance", self_pid())
        is_set = await host.node.global_.set_lock(lock, retries=0)
        await host.node.global_.del_lock(lock)
        return is_set

    return await host.run(attempt)


class Account:
    def __init__(self, node):
        self.node = node
        self.balance = 0

    def lock(self, **options):
        return self.node.global_.trans(("balance", self_pid()), **options)

    async def deposit(self, lock=None):
        async with lock or self.lock():
            balance = self.balance
            await asyncio.sleep(0.05)
            self.balance = balance + 1


@story
async def test_concurrent_deposits_add_up_also_with_one_object(world):
    host, other = await world.cluster(2)

    async def work():
        account = Account(host.node)
        await asyncio.gather(*(account.deposit() for _ in range(10)))
        shared = account.lock()
        await asyncio.gather(*(account.deposit(shared) for _ in range(10)))
        async with account.lock():
            await asyncio.wait_for(account.deposit(), 5)
            assert not await is_free(other)
        assert await is_free(other)
        return account.balance

    assert await host.run(work) == 21


@story
async def test_a_chosen_requester_shares_the_lock_until_its_last_block_ends(world):
    host, other = await world.cluster(2)

    async def work():
        together, done = asyncio.Barrier(40), asyncio.Event()

        async def read(number):
            async with host.node.global_.trans(("balance", "readers")):
                await together.wait()
                if number == 20:
                    await done.wait()

        tasks = [asyncio.create_task(read(number)) for number in range(40)]
        _, reading = await asyncio.wait(tasks, timeout=10)
        assert len(reading) == 1 and not await is_free(other)
        done.set()
        await asyncio.gather(*tasks)
        assert await is_free(other)

    await host.run(work)


@story
async def test_tasks_that_start_inside_a_block_share_its_turn(world):
    host, other = await world.cluster(2)

    async def work():
        account, together = Account(host.node), asyncio.Barrier(3)

        async def meet(requester):
            async with host.node.global_.trans(("balance", requester), timeout=5):
                await together.wait()

        async with account.lock(), host.node.global_.trans(("balance", "inner")):
            await asyncio.gather(meet(self_pid()), meet(self_pid()), meet("inner"))
            assert not await is_free(other)
        assert await is_free(other)

    await host.run(work)


@story
async def test_an_older_task_is_told_that_its_own_process_has_the_turn(world):
    host, other = await world.cluster(2)

    async def work():
        account = Account(host.node)
        older = asyncio.create_task(account.deposit(account.lock(timeout=1)))
        async with account.lock():
            with pytest.raises(CallTimeout, match=r"another task of this process.*start this task inside"):
                await older
            with pytest.raises(CallTimeout) as elsewhere:
                await other.run(lambda: Account(other.node).lock(timeout=1).__aenter__())
        assert "this process" not in str(elsewhere.value)

    await host.run(work)


@story
async def test_a_task_that_outlives_its_block_keeps_the_lock_or_takes_a_turn_of_its_own(world):
    host, other = await world.cluster(2)

    async def work():
        account, done = Account(host.node), asyncio.Event()

        async def hold(after):
            await asyncio.sleep(after)
            async with account.lock():
                await done.wait()

        for after in (0, 2):
            done.clear()
            async with account.lock():
                task = asyncio.create_task(hold(after))
                await asyncio.sleep(1)
            await asyncio.sleep(2)
            assert not await is_free(other)
            with pytest.raises(CallTimeout):
                await account.deposit(account.lock(timeout=1))
            done.set()
            await task
            assert await is_free(other)

    await host.run(work)


@story
async def test_another_requester_nests_in_the_same_task_and_waits_in_another(world):
    host, other = await world.cluster(2)

    async def work():
        account, trans = Account(host.node), host.node.global_.trans
        async with trans(("balance", 1)):
            await account.deposit(trans(("balance", 2)))
            task = asyncio.create_task(account.deposit(trans(("balance", 3))))
            spawn(account.deposit)
            await asyncio.sleep(5)
            assert account.balance == 1
        await task
        await asyncio.sleep(5)
        assert account.balance == 3 and await is_free(other)

    await host.run(work)


@story
async def test_the_outermost_block_frees_all_nodes_in_whichever_task_it_ends(world):
    host, other = await world.cluster(2)

    async def work():
        account, stack = Account(host.node), AsyncExitStack()
        await stack.enter_async_context(account.lock(nodes=[host.name]))
        await account.deposit(account.lock(nodes=[other.name]))
        await asyncio.create_task(stack.aclose())
        assert await is_free(other)

    await host.run(work)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3))
def test_all_blocks_that_run_together_share_a_turn_whatever_is_cancelled(seed):
    rng, inside, overlaps, entries = Random(seed), [], [], []

    async def block(node, path):
        turn = path[:1] if path[1] % 2 else path[:2]  # The odd blocks of a node share a requester.
        lock = ("balance", node.name if path[1] % 2 else self_pid())
        with suppress(TimeoutError):
            async with asyncio.timeout(rng.choice([None, rng.random()])), node.global_.trans(lock):
                overlaps.extend(other for other in inside if other != turn)
                entries.append(path)
                inside.append(turn)
                try:
                    await asyncio.sleep(rng.random() / 10)
                    async with asyncio.TaskGroup() as tasks:
                        for number in range(rng.randrange(3) if len(path) < 4 else 0):
                            tasks.create_task(block(node, (*path, number)))
                finally:
                    inside.remove(turn)

    async def play(world):
        *hosts, observer = await world.cluster(3)

        async def work(node):
            await asyncio.gather(*(block(node, (node.name, number)) for number in range(8)))
            done.append(node.name)
            await asyncio.Future()  # Its end would free a forgotten lock.

        done = []
        for host in hosts:
            await host.run(spawn, work, host.node)
        await world.until(lambda: len(done) == 2)
        await asyncio.sleep(1)
        assert await is_free(observer)

    World(seed).play(play)
    assert entries and not overlaps
