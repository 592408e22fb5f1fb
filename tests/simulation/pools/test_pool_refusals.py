"""A worker that refuses everything gets few calls, and the mistakes of callers change no routing."""

import asyncio
from random import Random

import pytest

from barrel_p2p import CallError, GenServer, Refused, call, method, via
from barrel_p2p.pools.refusals import LONG_ROW
from guarantees.promises import promise
from harness.pools import POOL, labelled_fleet
from harness.samples import seeds
from harness.stories import story

NEAR, FAR = {"zone": "near"}, {"zone": "far"}
PREFERRING = via("pool", "work", prefer=NEAR)
CALLS, PER_S = 1000, 100


class Desk(GenServer):
    """``sick`` is shared, and has the nodes that refuse all calls. A refusal names its node."""

    async def init(self, node, sick):
        self.home, self.sick = node.name, sick

    @method(max_concurrency=500)
    async def ask(self, is_bad, work_s, check_s=0):
        await asyncio.sleep(check_s)
        if is_bad or self.home in self.sick:
            raise Refused(self.home)
        await asyncio.sleep(work_s)
        return self.home

    @method
    async def alone(self, is_bad, work_s):
        return await self.ask(is_bad, work_s)


async def load(caller, ask, requests):
    """Return the node of each call, and how many calls were refused."""
    calls = []
    for request in requests:
        calls.append(caller.run(ask, *request))
        await asyncio.sleep(1 / PER_S)
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    refusals = [each for each in outcomes if isinstance(each, Exception)]
    assert all(isinstance(each, Refused) for each in refusals)
    return [each.reason if isinstance(each, Refused) else each for each in outcomes], len(refusals)


@pytest.mark.slow
@promise("pools", "failures")
@pytest.mark.parametrize("address", [POOL, PREFERRING], ids=["any", "prefer"])
@pytest.mark.parametrize("near", [1, 2])
@pytest.mark.parametrize(
    ("way", "asked"), [("ask", (False, 0.3)), ("ask", (False, 0.6, 0.02)), ("alone", (False, 0.02))], ids=str
)
@story
async def test_a_worker_that_refuses_all_gets_few_calls_until_it_recovers(world, address, near, way, asked):
    caller, workers, sick = await labelled_fleet(world, *[NEAR] * near, *[FAR] * (4 - near), server=Desk)
    ask = getattr(Desk.at(address), way)
    sick.append(workers[0].name)
    _, refused = await load(caller, ask, [asked] * CALLS)
    assert LONG_ROW <= refused <= 0.1 * CALLS
    sick.clear()
    await asyncio.sleep(5)
    nodes, _ = await load(caller, ask, [asked] * 100)
    assert nodes.count(workers[0].name) >= 10


@pytest.mark.slow
@pytest.mark.parametrize(("work_s", "earlier_calls"), [(2, 0), (4, 400)], ids=["from the start", "under load"])
@story
async def test_long_calls_give_a_worker_that_refuses_all_no_larger_share(world, work_s, earlier_calls):
    caller, workers, sick = await labelled_fleet(world, *[NEAR] * 4, server=Desk)
    sick.append(workers[0].name)
    nodes, _ = await load(caller, Desk.at(POOL).ask, [(False, work_s)] * (earlier_calls + CALLS))
    assert nodes[earlier_calls:].count(workers[0].name) <= 0.1 * CALLS


@pytest.mark.slow
@story
async def test_calls_leave_a_zone_whose_workers_all_refuse(world):
    caller, workers, sick = await labelled_fleet(world, NEAR, NEAR, FAR, FAR, server=Desk)
    sick += [host.name for host in workers[:2]]
    _, refused = await load(caller, Desk.at(PREFERRING).ask, [(False, 0.1)] * CALLS)
    assert refused <= 0.1 * CALLS


def at_random(rng):
    return [rng.random() < 0.3 for _ in range(CALLS)]


def in_bursts(rng):
    are_bad = []
    while len(are_bad) < CALLS:
        are_bad += [True] * rng.randrange(15, 200) + [False] * rng.randrange(15, 100)
    return are_bad[:CALLS]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1))
@pytest.mark.parametrize("mistakes", [at_random, in_bursts])
@pytest.mark.parametrize("near", [1, 2])
@pytest.mark.parametrize(("work_s", "check_s"), [(0.02, 0), (2, 0), (0.3, 0.02)])
@story
async def test_the_mistakes_of_callers_keep_calls_in_their_zone(world, seed, mistakes, near, work_s, check_s):
    caller, workers, _ = await labelled_fleet(world, *[NEAR] * near, *[FAR] * (4 - near), server=Desk)
    requests = [(is_bad, work_s, check_s) for is_bad in mistakes(Random(seed))]
    nodes, _ = await load(caller, Desk.at(PREFERRING).ask, requests)
    assert sum(nodes.count(host.name) for host in workers[:near]) >= 0.9 * CALLS


@pytest.mark.slow
@pytest.mark.parametrize("address", [POOL, PREFERRING], ids=["any", "prefer"])
@story
async def test_after_a_burst_of_mistakes_all_workers_share_the_calls_at_once(world, address):
    caller, workers, _ = await labelled_fleet(world, NEAR, NEAR, NEAR, server=Desk)
    desk = Desk.at(address)
    await load(caller, desk.alone, [(True, 0)] * 300 + [(False, 0)])
    nodes = await asyncio.gather(*(caller.run(desk.ask, False, 1) for _ in range(9)))
    assert [nodes.count(host.name) for host in workers] == [3, 3, 3]


@story
async def test_a_preferred_worker_keeps_its_calls_until_its_twentieth_refusal(world):
    caller, (near, far), sick = await labelled_fleet(world, NEAR, FAR, server=Desk)
    sick.append(near.name)
    nodes = []
    for _ in range(LONG_ROW + 10):
        nodes += (await load(caller, Desk.at(PREFERRING).ask, [(False, 0)]))[0]
    rests = [far.name, near.name, *[far.name] * 2, near.name, *[far.name] * 4, near.name]
    assert nodes == [near.name] * LONG_ROW + rests


@story
async def test_the_error_of_a_pool_says_which_exception_is_for_whom(world):
    caller, _, _ = await labelled_fleet(world, NEAR)
    with pytest.raises(CallError, match="Refused for a mistake of the caller, and any other exception for a fault"):
        await caller.run(call, POOL, "raise")


@story
async def test_refusals_of_calls_that_only_one_worker_may_take_keep_no_other_call_from_it(world):
    caller, workers, _ = await labelled_fleet(world, NEAR, FAR, FAR, server=Desk)
    _, refused = await load(caller, Desk.at(via("pool", "work", where=NEAR)).ask, [(True, 0)] * 2 * LONG_ROW)
    assert refused == 2 * LONG_ROW
    nodes, _ = await load(caller, Desk.at(PREFERRING).ask, [(False, 0)] * 10)
    assert nodes == [workers[0].name] * 10
