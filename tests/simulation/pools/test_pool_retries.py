"""An idempotent call goes to one further instance if the node of the first is lost. Nothing else is retried."""

import asyncio
from collections import Counter
from random import Random

import pytest

from barrel_p2p import CallError, CallTimeout, GenServer, NodeDown, Refused, method, via
from harness.pools import POOL, Worker, failures, fleet, pid_on, series
from harness.stories import story


class Interface(GenServer):
    """The workers' own class lacks the option."""

    @method(idempotent=True)
    async def beside(self, request): ...

    @method(idempotent=True)
    async def limited(self, request): ...


def retries(caller):
    return series(caller, "pool.retries")["work",]


async def host_of_run(world, log, number):
    await world.until(lambda: len(log) == number)
    return world.hosts[log[-1][0]]


@pytest.mark.parametrize("fault", ["kill", "unplug"])
@story
async def test_a_call_survives_the_loss_of_its_worker(world, fault):
    caller, _, log = await fleet(world, 2)
    answer = caller.run(Interface.at(POOL, timeout=60).beside, request=2)
    first = await host_of_run(world, log, 1)
    assert retries(caller) == 0
    getattr(first, fault)()
    assert await answer != first.name
    assert (len(log), retries(caller)) == (2, 1)
    assert not any(series(caller, "service.unanswered").values())


@pytest.mark.slow
@story
async def test_a_request_that_kills_its_workers_costs_two(world):
    caller, _, log = await fleet(world, 4)
    answer = caller.run(Interface.at(POOL, timeout=60).beside, 2)
    for number in (1, 2):
        (await host_of_run(world, log, number)).kill()
    with pytest.raises(NodeDown):
        await answer
    assert (len(log), retries(caller)) == (2, 1)


@pytest.mark.parametrize("fault", ["kill", "unplug"])
@story
async def test_without_a_further_instance_the_error_is_the_loss(world, fault):
    caller, _, log = await fleet(world, 1)
    answer = caller.run(Interface.at(POOL, timeout=100).beside, 2)
    getattr(await host_of_run(world, log, 1), fault)()
    with pytest.raises(NodeDown):
        await answer
    assert retries(caller) == 0


@story
async def test_both_attempts_share_the_timeout(world):
    caller, _, log = await fleet(world, 2)
    began = world.now
    answer = caller.run(Interface.at(POOL, timeout=10).beside, 8)
    await asyncio.sleep(4)
    (await host_of_run(world, log, 1)).kill()
    with pytest.raises(CallTimeout):
        await answer
    assert (len(log), world.now - began) == (2, pytest.approx(10, abs=0.1))


@pytest.mark.slow
@pytest.mark.parametrize(("job", "error"), [("raise", CallError), ("refuse", Refused), (100, CallTimeout)])
@story
async def test_other_failures_are_not_retried(world, job, error):
    caller, _, log = await fleet(world, 2)
    with pytest.raises(error):
        await caller.run(Interface.at(POOL).beside, job)
    assert len(log) == 1


@pytest.mark.slow
@pytest.mark.parametrize("way", ["pid", "registry", "without the option"])
@story
async def test_other_calls_are_not_retried(world, way):
    caller, workers, log = await fleet(world, 2)
    handles = {"pid": Interface.at(pid_on(workers[0])), "registry": Interface.at(via("registry", "work"))}
    answer = caller.run(handles.get(way, Worker.at(POOL)).beside, 2)
    (await host_of_run(world, log, 1)).kill()
    with pytest.raises(NodeDown):
        await answer
    assert len(log) == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@story
async def test_no_kill_fails_calls_that_wait_or_move(world, seed):
    rng = Random(seed)
    caller, workers, log = await fleet(world, 3)
    calls = [caller.run(Interface.at(POOL, timeout=60).limited, rng.random()) for _ in range(30)]
    await asyncio.sleep(rng.uniform(0, 4))
    rng.choice(workers).kill()
    assert await failures(calls) == []
    runs = Counter(job for _, job in log)
    assert runs.total() <= len(calls) + 1


def test_a_method_that_cannot_run_twice_is_refused_where_it_is_defined():
    async def items(self):
        yield

    async def pay(self): ...

    with pytest.raises(TypeError, match="is a stream"):
        method(idempotent=True)(items)
    with pytest.raises(TypeError, match="is atomic"):
        method(idempotent=True, atomic=True)(pay)
    with pytest.raises(TypeError, match="True or False"):
        method(idempotent="no")
