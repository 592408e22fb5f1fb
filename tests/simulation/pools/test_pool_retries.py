"""An idempotent call goes to one further instance if the node of the first is lost. Nothing else is retried."""

import asyncio
from collections import Counter, defaultdict
from random import Random

import pytest

from barrel_p2p import CallError, CallTimeout, GenServer, NodeDown, Refused, method, via
from harness.pools import POOL, Worker, failures, fleet, pid_on, series
from harness.samples import seeds
from harness.stories import story


class Interface(GenServer):
    """The workers' own class lacks the option."""

    @method(idempotent=True)
    async def beside(self, request): ...

    @method(idempotent=True)
    async def limited(self, request): ...


class Hedged(GenServer):
    @method(hedged=True)
    async def beside(self, request): ...


class Orders(GenServer):
    async def init(self, database):
        self.database = database

    @method(idempotent=True, max_concurrency=2)
    async def write(self, key, value, seconds):
        await asyncio.sleep(seconds)
        self.database[key].append(value)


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


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2))
@story
async def test_no_pause_lets_a_write_undo_a_later_one(world, seed):
    rng = Random(seed)
    caller, *workers = await world.cluster(4)
    database = defaultdict(list)
    for host in workers:
        await host.run(Orders.start, database, name=POOL)
    await world.until(lambda: len(caller.node.registry.lookup("work")) == len(workers))

    async def write_in_sequence(key):
        for value in range(20):
            await Orders.at(POOL, timeout=60).write(key, value, rng.uniform(0, 0.3))

    writers = [caller.run(write_in_sequence, key) for key in range(8)]
    while not all(writer.done() for writer in writers):
        host, seconds = rng.choice(workers), rng.uniform(0.1, 2)
        rng.choice([host.freeze, host.block])(seconds)
        await asyncio.sleep(seconds + rng.uniform(0, 0.5))
    await asyncio.sleep(5)
    assert not await failures(writers)
    assert list(database.values()) == [list(range(20))] * len(writers)


@pytest.mark.slow
@pytest.mark.parametrize(("interface", "fault"), [(Interface, "kill"), (Hedged, "power_off")])
@story
async def test_a_retry_leaves_the_machine_of_its_first_worker(world, interface, fault):
    (caller,) = await world.cluster(1)
    log = []
    names = [f"near{number}@10.9.0.1" for number in range(8)] + ["far@10.9.0.2"]
    *siblings, far = hosts = [await world.start(name, contact_nodes=[caller.name]) for name in names]
    for host in hosts:
        await host.run(Worker.start, host.node, log, name=via("pool", "work", meta={"is_near": host is not far}))
    await world.until(lambda: len(caller.node.registry.lookup("work")) == len(hosts))
    for host in hosts:
        await caller.run(Worker.at(pid_on(host)).beside, 0)
    log.clear()
    answer = caller.run(interface.at(via("pool", "work", prefer={"is_near": True})).beside, 1)
    first = await host_of_run(world, log, 1)
    for host in siblings:
        getattr(host, fault if host is first else "power_off")()
    assert await answer == far.name


@pytest.mark.parametrize("option", ["idempotent", "hedged"])
def test_a_method_that_cannot_run_twice_is_refused_where_it_is_defined(option):
    async def items(self):
        yield

    async def pay(self): ...

    with pytest.raises(TypeError, match=f"is a stream, so it can't be {option}"):
        method(**{option: True})(items)
    with pytest.raises(TypeError, match=f"is atomic.*remove {option}"):
        method(**{option: True}, atomic=True)(pay)
    with pytest.raises(TypeError, match="True or False"):
        method(**{option: "no"})


@pytest.mark.parametrize(("option", "advice"), [("batch", "@batched"), ("retries", "idempotent and hedged")])
def test_an_unknown_option_gets_advice(option, advice):
    with pytest.raises(TypeError, match=f"no option '{option}'.*{advice}"):
        method(**{option: 8})
