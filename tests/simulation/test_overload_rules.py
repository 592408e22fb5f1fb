"""The documented guarantees of entities also hold in an overload, while a host stops, and for nested calls."""

import asyncio

import pytest

from barrel_p2p import CallTimeout, Entity, Overloaded, entity, method
from harness.stories import story

KEYS = 4
LATENCY_S = 0.02  # A host counts a timeout from the arrival of the call.


class Worker(Entity):
    kind = "worker"

    def __init__(self, world, began):
        self.world, self.began = world, began

    async def init(self, key, state=None):
        self.count = state or 0

    @method
    async def work(self, number: int, seconds: float) -> None:
        self.began.append((number, self.world.now))
        await asyncio.sleep(seconds)
        self.count += 1
        await self.save(self.count)

    @method(atomic=True)
    async def work_atomically(self, number: int, seconds: float) -> None:
        await self.work(number, seconds)

    @method
    async def total(self) -> int:
        return self.count

    @method(concurrent=True)
    async def wait(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @method(concurrent=True)
    async def wait_too(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @method(concurrent=True)
    async def recurse(self, depth: int) -> None:
        if depth:
            await Worker.ref(self.key, timeout=None).recurse(depth - 1)


async def workshop(world):
    """Return a caller, a host that may stop, some keys of that host, and the calls that have begun."""
    began = []
    caller, _, host = await world.cluster(3, lambda node: node.entities.register(Worker, lambda: Worker(world, began)))
    assert await caller.run(offer, lambda key: Worker.ref(key, timeout=60).total(), 30) == [0] * 30
    keys = (await host.run(host.node.entities.running, "worker"))[:KEYS]
    assert len(keys) == KEYS
    return caller, host, keys, began


async def offer(call, count, rate=None):
    """Make numbered calls at a fixed rate, or all at once. Return the result or the error of each call."""
    calls = []
    for number in range(count):
        calls.append(asyncio.create_task(call(number)))
        if rate:
            await asyncio.sleep(1 / rate)
    return await asyncio.gather(*calls, return_exceptions=True)


@pytest.mark.long
@pytest.mark.parametrize("name", ["work", "work_atomically"])
@story
async def test_a_stop_in_an_overload_finishes_running_calls_and_begins_no_rejected_or_late_call(world, name):
    caller, host, keys, began = await workshop(world)
    timeout, deadlines = 2, {}

    async def call(number):
        deadlines[number] = world.now + timeout
        await getattr(Worker.ref(keys[number % KEYS], timeout=timeout), name)(number, 0.1)

    rush = caller.run(offer, call, 900, 150)
    await asyncio.sleep(4)
    await host.stop()
    results = await rush
    await asyncio.sleep(5)
    rejected = {number for number, result in enumerate(results) if isinstance(result, Overloaded)}
    assert len(rejected) > 300 and rejected.isdisjoint(dict(began))
    assert all(result is None or isinstance(result, CallTimeout) for result in results)
    assert all(at <= deadlines[number] + LATENCY_S for number, at in began)
    totals = await caller.run(offer, lambda number: Worker.ref(keys[number]).total(), KEYS)
    assert sum(totals) == len(began) == len(dict(began))


@story
async def test_calls_that_wait_at_their_node_keep_their_order_while_their_entity_moves(world):
    caller, host, (key, *_), began = await workshop(world)
    calls = caller.run(offer, lambda number: Worker.ref(key, timeout=None).work(number, 0.01), 400, 200)
    await asyncio.sleep(1.5)
    await host.stop()
    assert len(began) < 200
    assert await calls == [None] * 400
    assert [number for number, _ in began] == list(range(400))


@story
async def test_calls_of_an_entity_to_itself_do_not_deadlock_on_the_limit_of_its_key(world):
    _, host, (key, *_), _ = await workshop(world)
    async with asyncio.timeout(5):
        assert await host.run(offer, lambda _: Worker.ref(key, timeout=None).recurse(3), 200) == [None] * 200


@pytest.mark.parametrize("fault", ["block", "freeze"])
@story
async def test_calls_that_time_out_while_their_host_pauses_do_not_begin(world, fault):
    caller, host, keys, began = await workshop(world)
    getattr(host, fault)(3)
    results = await caller.run(offer, lambda number: Worker.ref(keys[number], timeout=1).work(number, 0), KEYS)
    await asyncio.sleep(10)
    assert all(isinstance(result, CallTimeout) for result in results)
    assert not began


@story
async def test_calls_that_a_draining_entity_leaves_to_its_successor_do_not_fill_the_limit(world):
    caller, host, (key, *_), _ = await workshop(world)
    worker = Worker.ref(key, timeout=None)
    running = [caller.run(worker.wait, 2)]
    await asyncio.sleep(0.1)
    running.append(asyncio.ensure_future(host.stop()))
    for name, seconds in ("wait", 3), ("wait_too", 30):  # Each begins a step of the drain.
        await asyncio.sleep(1.5)
        running.append(caller.run(getattr(worker, name), seconds))
    await asyncio.sleep(2)
    running.append(caller.run(offer, lambda _: worker.wait(1), 100))
    await asyncio.sleep(1)
    assert await caller.run(Worker.ref(key).total) == 0
    await asyncio.gather(*running)


@story
async def test_the_error_of_a_call_that_has_followed_its_entity_names_its_whole_timeout(world):
    caller, host, (key, *_), _ = await workshop(world)
    running = [caller.run(Worker.ref(key).work, 0, 1)]
    await asyncio.sleep(0.1)
    running.append(asyncio.ensure_future(host.stop()))
    await asyncio.sleep(0.1)
    began = world.now
    with pytest.raises(CallTimeout, match="within 3 s"):
        await caller.run(Worker.ref(key, timeout=3).work, 1, 4)
    assert world.now - began == pytest.approx(3, abs=0.05)
    await asyncio.gather(*running)


@story
async def test_a_timeout_causes_no_new_search_while_the_host_answers_other_calls(world):
    """Calls that wait for a search have a lane of their own, which would admit the whole rush again."""
    caller, _, (slow, other, *_), _ = await workshop(world)
    others = caller.run(offer, lambda number: Worker.ref(other, timeout=60).work(number, 0.02), 200)
    with pytest.raises(CallTimeout):
        await caller.run(Worker.ref(slow, timeout=2).wait, 3)
    name = entity("worker", slow)
    assert name.resolver(caller.node._runtime).known_pid(name.name) is not None
    assert await others == [None] * 200
