"""Workers that are frozen, cut off or powered off during calls. ``test_silent_workers.py`` has real QUIC."""

import asyncio
from collections import Counter
from random import Random

import pytest

from barrel_p2p import CallError, CallTimeout, GenServer, NodeDown, Refused, method, via
from barrel_p2p.pools import silence
from barrel_p2p.testing.world.connection import SimulatedConnection
from guarantees.promises import promise
from harness.pools import POOL, Worker, failures, fleet, labelled_fleet, series
from harness.samples import seeds
from harness.stories import story

FAULTS = {
    "freeze": lambda host: host.freeze(60),
    "unplug": lambda host: host.unplug(),
    "power_off": lambda host: host.power_off(),
}


class Hedged(GenServer):
    @method(hedged=True)
    async def beside(self, request): ...

    @method(hedged=True)
    async def limited(self, request): ...


async def host_of_run(world, log, number):
    await world.until(lambda: len(log) >= number)
    return world.hosts[log[number - 1][0]]


@pytest.mark.slow
@promise("pools", "last-choice")
@pytest.mark.parametrize("fault", FAULTS)
@story
async def test_a_silent_worker_is_the_last_choice_after_half_a_second_even_if_it_is_preferred(world, fault):
    caller, (near, far), _ = await labelled_fleet(world, {"zone": "near"}, {"zone": "far"})
    worker = Worker.at(via("pool", "work", prefer={"zone": "near"}))
    assert await caller.run(worker.beside, 0) == near.name
    FAULTS[fault](near)
    lost = caller.run(worker.beside, 2)
    await asyncio.sleep(0.5)
    assert await caller.run(worker.beside, 0) == far.name
    assert await failures([lost])


@pytest.mark.parametrize("fault", FAULTS)
@story
async def test_a_hedged_call_is_retried_at_once(world, fault):
    caller, _, log = await fleet(world, 2)
    answer = caller.run(Hedged.at(POOL, timeout=1.8).beside, 1)
    first = await host_of_run(world, log, 1)
    FAULTS[fault](first)
    assert await answer != first.name
    assert (len(log), series(caller, "pool.retries")["work",]) == (2, 1)
    assert not any(series(caller, "service.unanswered").values())


@story
async def test_the_first_attempt_answers_after_a_pause(world):
    caller, _, log = await fleet(world, 2)
    answer = caller.run(Hedged.at(POOL).beside, 2)
    first = await host_of_run(world, log, 1)
    first.freeze(1)
    assert await answer == first.name and len(log) == 2
    assert not any(series(caller, "service.unanswered").values())
    await asyncio.sleep(2)
    assert len(set(await asyncio.gather(*(caller.run(Worker.at(POOL).beside, 0.1) for _ in range(2))))) == 2


@pytest.mark.slow
@pytest.mark.parametrize("killed", [[1], [2], [1, 2], [2, 1]])
@story
async def test_only_the_loss_of_both_attempts_fails_a_call(world, killed):
    caller, _, log = await fleet(world, 3)
    answer = caller.run(Hedged.at(POOL, timeout=60).beside, 10)
    (await host_of_run(world, log, 1)).freeze(1)
    await asyncio.sleep(2)
    for number in killed:
        (await host_of_run(world, log, number)).kill()
        await asyncio.sleep(2)
    errors = await failures([answer])
    assert [(type(each), each.may_have_run) for each in errors] == [(NodeDown, True)] * (len(killed) - 1)
    assert len(log) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("job", "error"), [("raise", CallError), ("refuse", Refused), (100, CallTimeout)])
@story
async def test_the_failure_of_the_second_attempt_is_that_of_the_call(world, job, error):
    caller, (near, _), log = await labelled_fleet(world, {"zone": "near"}, {})
    worker = Hedged.at(via("pool", "work", prefer={"zone": "near"}))
    await caller.run(worker.beside, 0)
    near.freeze(60)
    began = world.now
    with pytest.raises(error) as raised:
        await caller.run(worker.beside, job)
    assert type(raised.value) is error and len(log) == 2
    assert world.now - began == pytest.approx(5 if error is CallTimeout else 0.5, abs=0.2)
    assert sum(series(caller, "service.unanswered").values()) == (error is CallTimeout)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["blocked worker", "blocked caller", "frozen caller"])
@story
async def test_a_busy_node_causes_no_retry(world, fault):
    caller, _, log = await fleet(world, 2)
    answer = caller.run(Hedged.at(POOL, timeout=10).beside, 4)
    worker = await host_of_run(world, log, 1)
    await asyncio.sleep(0.3)
    {"blocked worker": worker.block, "blocked caller": caller.block, "frozen caller": caller.freeze}[fault](3)
    assert await answer == worker.name and len(log) == 1


@pytest.mark.slow
@pytest.mark.parametrize("calls", [1, 9])
@pytest.mark.parametrize("seconds", [0.3, 0.45, 0.6, 3])
@story
async def test_a_caller_that_is_cut_off_retries_nothing(world, calls, seconds):
    caller, _, log = await fleet(world, 3)
    await caller.run(Worker.start, caller.node, log, name=POOL)  # A retry could always go there.
    answers = [caller.run(Hedged.at(POOL, timeout=20).beside, 6) for _ in range(calls)]
    await asyncio.sleep(0.5)
    caller.unplug()
    await asyncio.sleep(seconds)
    caller.plug_in()
    assert not await failures(answers) and len(log) == calls


@pytest.mark.slow
@story
async def test_the_calls_of_a_lost_zone_are_all_retried_in_another(world):
    caller, workers, log = await labelled_fleet(world, *[{"zone": "near"}] * 6, {})
    worker = Hedged.at(via("pool", "work", prefer={"zone": "near"}))
    answers = [caller.run(worker.beside, 1) for _ in range(12)]
    await world.until(lambda: len(log) == 12)
    for host in workers[:-1]:
        host.power_off()
    assert set(await asyncio.gather(*answers)) == {workers[-1].name}


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2))
@story
async def test_no_pause_makes_a_call_fail_or_run_more_than_twice(world, seed):
    rng = Random(seed)
    caller, workers, log = await fleet(world, 3)
    calls = []
    for number in range(100):
        calls.append(caller.run(Hedged.at(POOL, timeout=60).limited, rng.uniform(0, 0.5)))
        if number % 10 == 0:
            rng.choice(workers).freeze(rng.uniform(0.1, 1.5))
        await asyncio.sleep(0.15)
    assert not await failures(calls)
    assert max(Counter(job for _, job in log).values()) <= 2


@pytest.mark.slow
@story
async def test_the_pings_have_a_bound_and_end_with_the_calls(world, monkeypatch):
    caller, workers, log = await fleet(world, 2 * silence.CHECKS_PER_ROUND)
    pings = []
    probe = SimulatedConnection.probe
    monkeypatch.setattr(SimulatedConnection, "probe", lambda *arguments: pings.append(1) or probe(*arguments))
    answers = [caller.run(Hedged.at(POOL, timeout=20).beside, 5) for _ in workers]
    await asyncio.sleep(1)
    pings.clear()
    await asyncio.sleep(2)
    assert 0 < len(pings) <= silence.CHECKS_PER_ROUND * (2 / silence.ROUND_S + 1)
    workers[0].freeze(3)
    await asyncio.sleep(1)
    assert len(log) == len(workers) + 1 and not await failures(answers)
    await asyncio.sleep(1)
    pings.clear()
    await asyncio.sleep(5)
    assert not pings
