"""The documented guarantees of entities also hold in an overload, while a host stops, and for nested calls."""

import asyncio
import itertools

import pytest

from barrel_p2p import CallError, CallTimeout, Entity, Overloaded, Refused, method
from barrel_p2p.entities.overload.throttle import Throttle
from harness.stories import story

pytestmark = [pytest.mark.slow, pytest.mark.large]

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
    async def crash(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        raise RuntimeError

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
    hosts = await world.cluster(3, lambda node: node.entities.register(Worker, lambda: Worker(world, began)))
    caller, _, host = hosts
    await world.until(
        lambda: all(len({one.node.entities.owner("worker", key) for key in range(30)}) == 3 for one in hosts)
    )
    assert await caller.run(offer, lambda key: Worker.ref(key, timeout=60).total(), 30) == [0] * 30
    keys = keys_of(host, KEYS)
    assert await caller.run(offer, lambda number: Worker.ref(keys[number], timeout=60).total(), KEYS) == [0] * KEYS
    return caller, host, keys, began


def keys_of(host, count):
    owned = (key for key in itertools.count() if host.node.entities.owner("worker", key) == host.name)
    return list(itertools.islice(owned, count))


async def offer(call, count, rate=None):
    """Make numbered calls at a fixed rate, or all at once. Return the result or the error of each call."""
    calls = []
    for number in range(count):
        calls.append(asyncio.create_task(call(number)))
        if rate:
            await asyncio.sleep(1 / rate)
    return await asyncio.gather(*calls, return_exceptions=True)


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
async def test_calls_of_a_running_entity_that_expire_at_their_node_name_the_overload(world):
    """The timeouts of the calls before them are no reason to search for the entity again."""
    caller, _, (key, *_), began = await workshop(world)
    results = await caller.run(offer, lambda number: Worker.ref(key, timeout=1).work(number, 0.05), 200)
    unsent = {number: result for number, result in enumerate(results) if "not sent" in str(result)}
    assert len(unsent) >= 100 and unsent.keys().isdisjoint(dict(began))
    assert {type(result) for result in unsent.values()} == {Overloaded}


@pytest.mark.parametrize(("fault", "lasts"), [("block", 6), ("freeze", 60)])
@pytest.mark.parametrize(
    ("name", "seconds", "keys", "rate", "timeout"),
    [
        ("work", 0.05, 1, 100, 5),
        ("work", 2, 1, 20, 5),
        ("work_atomically", 0.1, 1, 40, 5),
        ("wait", 0.5, 50, 200, 5),
        pytest.param("work", 0.25, 1, 20, 30, marks=pytest.mark.slow),
    ],
)
@story
async def test_a_steady_load_is_served_at_capacity_again_after_an_outage(
    world, fault, lasts, name, seconds, keys, rate, timeout
):
    """The outage leaves a line in which each call has nearly timed out when it is sent. That must not last."""
    caller, host, *_ = await workshop(world)
    own = keys_of(host, keys)
    await caller.run(offer, lambda number: Worker.ref(own[number]).total(), keys)

    def call(number):
        arguments = (seconds,) if name == "wait" else (number, seconds)
        return getattr(Worker.ref(own[number % keys], timeout=timeout), name)(*arguments)

    rush = caller.run(offer, call, 7 * timeout * rate, rate)
    await asyncio.sleep(2)
    getattr(host, fault)(lasts)
    capacity = rate if name == "wait" else 1 / seconds
    assert (await rush)[5 * timeout * rate :].count(None) >= 0.8 * 2 * timeout * capacity


@story
async def test_a_call_ends_within_its_timeout_although_its_entity_restarts_again_and_again(world):
    caller, _, (key, *_), _ = await workshop(world)

    async def call(_):
        with pytest.raises(CallError):
            await Worker.ref(key, timeout=2).crash(0.05)
        return world.now

    began = world.now
    assert max(await caller.run(offer, call, 60)) - began == pytest.approx(2, abs=0.02)


@story
async def test_long_polls_give_up_their_places_on_a_slow_link(world):
    caller, host, (key, *_), _ = await workshop(world)
    world.link(caller, host).latency_ms = world.link(host, caller).latency_ms = 60
    assert await caller.run(offer, lambda _: Worker.ref(key).wait(4), 300) == [None] * 300


@pytest.mark.parametrize("keys", [12, 20])
@story
async def test_many_hot_keys_cost_the_other_keys_of_their_host_nothing(world, keys):
    """Together they hold more places than the lowest limit of a host."""
    caller, host, *_ = await workshop(world)
    await caller.run(offer, lambda key: Worker.ref(key).total(), 200)
    own = await host.run(host.node.entities.running, "worker")
    hot, cold = own[:keys], own[keys:]
    rush = caller.run(offer, lambda number: Worker.ref(hot[number % keys], timeout=2).work(number, 0.5), 4000, 100)
    others = caller.run(offer, lambda number: Worker.ref(cold[number % len(cold)], timeout=2).total(), 800, 20)
    assert (await others)[200:] == [0] * 600
    assert (await rush)[1000:].count(None) >= 0.8 * 30 * keys / 0.5


@story
async def test_a_bounded_wait_keeps_a_pool_that_many_keys_share_at_its_capacity(world):
    """A host can't tell this queue from slow work, so the manual recommends the bound."""
    pool, capacity = asyncio.Lock(), 40

    class Reader(Entity):
        kind = "reader"

        async def init(self, key): ...

        @method
        async def read(self) -> None:
            try:
                await asyncio.wait_for(pool.acquire(), 1)
            except TimeoutError:
                raise Refused("busy") from None
            await asyncio.sleep(1 / capacity)
            pool.release()

    host, caller = await world.cluster(2)
    await host.run(host.node.entities.register, Reader)
    await caller.run(Reader.ref(0, timeout=60).read)
    results = await caller.run(offer, lambda number: Reader.ref(number % 1000).read(), 2400, 3 * capacity)
    assert results[1200:].count(None) >= 0.8 * 10 * capacity
    assert all(result is None or isinstance(result, Refused) for result in results)


@story
async def test_a_burst_that_fits_its_timeout_succeeds_soon_after_a_rush(world):
    caller, _, (key, *_), _ = await workshop(world)

    def call(number):
        return Worker.ref(key).work(number, 0.02)

    assert Overloaded in map(type, (await caller.run(offer, call, 3000, 300))[-20:])
    await asyncio.sleep(1)
    assert await caller.run(offer, call, 150) == [None] * 150


@story
async def test_answers_that_a_busy_caller_reads_late_do_not_spread_its_line_over_the_keys(world, monkeypatch):
    """Each short line of a key would admit all calls, although their sum is far too long."""
    caller, host, *_ = await workshop(world)
    own = keys_of(host, 70)  # With 40 keys, each would get more calls than its own limit allows.
    await caller.run(offer, lambda number: Worker.ref(own[number]).total(), len(own))
    join, waited_at_key = Throttle.join, []

    def watched_join(throttle, call, now):
        if not (has_place := join(throttle, call, now)) and throttle._is_key:
            waited_at_key.append(call)
        return has_place

    monkeypatch.setattr(Throttle, "join", watched_join)

    async def burst():
        calls = asyncio.gather(*(Worker.ref(own[number % len(own)]).total() for number in range(3000)))
        for _ in range(3):
            await asyncio.sleep(0)
        caller.block(2.5)
        return await calls

    assert await caller.run(burst) == [0] * 3000
    assert not waited_at_key


@story
async def test_batches_that_fit_their_timeout_pass_soon_after_one_that_does_not(world):
    (host,) = await world.cluster(1, lambda node: node.entities.register("worker", lambda: Worker(world, [])))

    async def failures_of(size):
        calls = [Worker.ref(1, timeout=5).work(number, 0.09) for number in range(size)]
        results = await asyncio.gather(*calls, asyncio.sleep(4), return_exceptions=True)
        return sum(isinstance(result, CallError) for result in results)

    await world.until(lambda: host.node.ready)
    failures = [await host.run(failures_of, size) for size in (80, 30, 30, 30, 30)]
    assert failures[0] and not any(failures[2:])


@story
async def test_an_atomic_call_names_the_overload_although_its_last_retry_times_out(world):
    (host,) = await world.cluster(1, lambda node: node.entities.register("worker", lambda: Worker(world, [])))

    async def book(number):
        await asyncio.sleep(number / 40)
        await Worker.ref(1, timeout=2).work_atomically(number, 0.1)

    await world.until(lambda: host.node.ready)
    results = await host.run(lambda: asyncio.gather(*map(book, range(240)), return_exceptions=True))
    retried = [str(result) for result in results if "Its last attempt: no answer" in str(result)]
    assert retried and all("overloaded" in text for text in retried)
