"""What each bound and shortcut of pools gains, as a count."""

import asyncio

import pytest

from barrel_p2p import GenServer, call, cast
from barrel_p2p.pools import open_calls, serving
from barrel_p2p.servers.call_queue import CallQueue
from barrel_p2p.servers.waiting import WaitingCalls
from harness.pools import POOL, failures, traffic
from harness.stories import story

FLOOD = 1000


class Sleeper(GenServer):
    """It has no limited method, which would make all calls pass the queue."""

    async def handle_call(self, seconds, from_):
        await asyncio.sleep(seconds)

    async def handle_cast(self, seconds):
        await asyncio.sleep(seconds)


async def pool_of(world, server):
    caller, worker = await world.cluster(2)
    await worker.run(server.start, name=POOL)
    await caller.run(call, POOL, 0)
    return caller, worker


def spy(monkeypatch, owner, name):
    """Return a list that gets the arguments of each call of a function."""
    function = getattr(owner, name)
    calls = []

    def noting(*arguments):
        calls.append(arguments)
        return function(*arguments)

    monkeypatch.setattr(owner, name, noting)
    return calls


async def flood(world):
    """Let many quick calls wait for ten ticks behind a cast."""
    caller, _ = await pool_of(world, Sleeper)
    await caller.run(cast, POOL, 10 * open_calls.TICK_S)
    assert not await failures([caller.run(call, POOL, 0) for _ in range(FLOOD)])


@pytest.mark.slow
@story
async def test_a_caller_asks_about_few_calls_of_a_flood(world, monkeypatch):
    asks = spy(monkeypatch, serving._SharedQueue, "ask")
    await flood(world)
    assert 0 < sum(len(refs) for _, _, refs in asks) < FLOOD / 4


@pytest.mark.slow
@story
async def test_an_instance_does_not_search_a_flood_for_each_question(world, monkeypatch):
    searched = spy(monkeypatch, serving, "alias_of_call")
    await flood(world)
    assert len(searched) < FLOOD / 4


@pytest.mark.slow
@story
async def test_the_calls_of_a_flood_that_nobody_asked_about_skip_the_queue(world, monkeypatch):
    queued = spy(monkeypatch, CallQueue, "begin")
    await flood(world)
    assert 0 < len(queued) < FLOOD / 4


@story
async def test_quick_calls_never_meet_the_queue_once_no_call_waits(world, monkeypatch):
    caller, _ = await pool_of(world, Sleeper)
    screened = spy(monkeypatch, WaitingCalls, "admits")
    assert not await failures([caller.run(call, POOL, 0.2) for _ in range(3)]) and screened
    screened.clear()
    assert not await failures(await traffic(caller, 50, 1, work_s=0)) and not screened


@pytest.mark.slow
@story
async def test_an_overload_with_more_calls_than_questions_leaves_the_pool_at_its_capacity(world, monkeypatch):
    monkeypatch.setattr(open_calls, "ASKS_PER_TICK", 1)  # 50 per second, so that the test needs few calls
    caller, _ = await pool_of(world, Sleeper)
    calls = []
    for _ in range(4 * 200):  # The capacity is 20 calls per second.
        calls.append(caller.run(call, POOL, 0.05, 0.5))
        await asyncio.sleep(1 / 200)
    assert len(calls) - len(await failures(calls)) >= 0.9 * 4 * 20


@pytest.mark.parametrize("is_local", [False, True])
@story
async def test_a_handler_that_blocks_briefly_does_not_work_for_callers_that_have_left(world, is_local):
    class Blocking(GenServer):
        async def handle_call(self, seconds, from_):
            if seconds:
                jobs.append(seconds)
                worker.block(seconds)
                await asyncio.sleep(0)  # The simulated loop blocks at the end of its turn.

    jobs = []
    other, worker = await pool_of(world, Blocking)
    caller = worker if is_local else other
    await failures([caller.run(call, POOL, 0.03, 0.015) for _ in range(10)])
    await asyncio.sleep(1)
    assert len(jobs) == 1
