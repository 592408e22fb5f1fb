"""A calling node bounds its calls only for an overload, shares a host with other nodes, and forgets its bounds."""

import asyncio

import pytest

from barrel_p2p import CallTimeout, Entity, Overloaded, method
from barrel_p2p.net.inbox import Inbox
from barrel_p2p.storage.contract import Claim, Store
from harness.internals import service_behind
from harness.stories import story


class Database(Store):
    """It serves one request at a time, for ``request_s``. Any number of them wait for ``latency_s`` together."""

    def __init__(self, world):
        self.world = world  # Each host has a clock of its own.
        self.free_at = self.request_s = self.latency_s = 0.0

    async def request(self):
        now = self.world.now
        self.free_at = max(self.free_at, now) + self.request_s
        await asyncio.sleep(self.free_at - now + self.latency_s)

    async def take(self, kind, key):
        await self.request()
        return Claim(kind, key, 1), None

    async def write(self, claim, state):
        await self.request()

    async def delete(self, claim): ...

    async def holds(self, claim):
        return True

    async def read(self, kind, key): ...

    def keys(self, kind): ...


class Till(Entity):
    kind = "till"

    def __init__(self, begun):
        self.begun = begun

    async def init(self, key, state=None): ...

    @method
    async def add(self) -> None:
        await self.save(1)

    @method
    async def work(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @method(concurrent=True)
    async def poll(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @method(atomic=True)
    async def pay(self, number: int) -> None:
        self.begun.append(number)
        await asyncio.sleep(0.1)


def till(key):
    """Queues grow with the timeout, so a short one keeps the stories short."""
    return Till.ref(key, timeout=5)


async def shop(world, keys, callers=1):
    """The store, the payments that have begun, the host, and the callers, which know the pids of all keys."""
    host, *others = await world.cluster(1 + callers)
    database, begun = Database(world), []
    await host.run(lambda: host.node.entities.register(Till, lambda: Till(begun), store=database))
    for other in others:
        assert not any(await other.run(offer, lambda key: Till.ref(key, timeout=60).work(0), keys, 1000))
    return database, begun, host, *others


async def offer(call, count, rate):
    """Call with each number at a fixed rate. Return None or the error for each call."""
    calls = []
    for number in range(count):
        calls.append(asyncio.create_task(call(number)))
        await asyncio.sleep(1 / rate)
    return await asyncio.gather(*calls, return_exceptions=True)


def is_refusal(error):
    return isinstance(error, Overloaded) and "overloaded" in str(error) and "not sent" in str(error)


@pytest.mark.slow
@story
async def test_several_nodes_share_a_hot_key_at_its_capacity(world):
    _, _, _, *callers = await shop(world, 1, callers=4)
    rushes = [caller.run(offer, lambda _: till(0).work(0.1), 300, 10) for caller in callers]
    late = [rush[150:] for rush in await asyncio.gather(*rushes)]
    assert sum(each.count(None) for each in late) >= 0.9 * 150
    errors = [error for each in late for error in filter(None, each)]
    assert sum(map(is_refusal, errors)) >= 0.98 * len(errors)  # A few time out whenever the full queue is tried again.


@pytest.mark.slow
@pytest.mark.parametrize("blocked", ["host", "caller"])
@story
async def test_a_node_that_pauses_for_half_a_timeout_causes_no_refusal(world, blocked):
    _, _, host, caller = await shop(world, 20)
    calls = caller.run(offer, lambda number: till(number % 20).add(), 600, 100)
    await asyncio.sleep(1)
    (host if blocked == "host" else caller).block(2.5)
    assert not any(await calls)


@pytest.mark.slow
@story
async def test_atomic_calls_outlast_refusals_and_run_once(world):
    _, begun, _, caller = await shop(world, 1)
    rush = caller.run(offer, lambda _: till(0).work(0.1), 300, 30)
    await asyncio.sleep(7)
    assert not any(await caller.run(offer, lambda number: Till.ref(0, timeout=7).pay(number), 6, 2))
    assert sum(map(is_refusal, (await rush)[210:])) > 45
    assert sorted(begun) == list(range(6))


@pytest.mark.slow
@pytest.mark.parametrize("event", ["cancel", "kill"])
@story
async def test_calls_that_get_no_answer_leave_their_throttles(world, event):
    database, _, host, caller = await shop(world, 80)
    database.request_s, limiter = 0.02, service_behind(caller.node.entities)._router._limiter
    calls = []

    def add(_):
        calls.append(asyncio.ensure_future(till(world.rng.randrange(80)).add()))
        return asyncio.sleep(0)

    await caller.run(offer, add, 600, 150)
    assert limiter.unsent
    if event == "kill":
        host.kill()
    else:
        await caller.run(lambda: [each.cancel() for each in calls])
    await asyncio.sleep(10)
    await caller.run(lambda: asyncio.gather(*calls, return_exceptions=True))
    assert not (limiter._throttles or limiter.congested or limiter.unsent)


@pytest.mark.slow
@story
async def test_the_bound_of_a_key_ends_although_its_other_calls_are_slow(world):
    _, _, _, caller = await shop(world, 1)
    polls = caller.run(offer, lambda _: till(0).poll(2), 350, 25)
    assert any(await caller.run(offer, lambda _: till(0).work(0.1), 180, 30))
    assert not any((await polls)[11 * 25 :])


@pytest.mark.slow
@story
async def test_the_bound_of_a_host_ends_although_its_other_calls_are_slow(world):
    database, _, _, caller = await shop(world, 200)
    database.request_s = 0.02
    polls = caller.run(offer, lambda number: till(100 + number % 100).poll(2), 16 * 60, 60)
    assert any(await caller.run(offer, lambda number: till(number % 100).add(), 900, 150))
    assert not any((await polls)[13 * 60 :])


@pytest.mark.slow
@pytest.mark.parametrize("what", ["store", "network"])
@story
async def test_latency_is_no_overload(world, what):
    database, _, host, caller = await shop(world, 200)
    if what == "store":
        database.latency_s = 1.6
    else:
        world.link(host, caller).latency_ms = world.link(caller, host).latency_ms = 900
    assert not any(await caller.run(offer, lambda number: till(number % 200).add(), 800, 100))


@pytest.mark.slow
@story
async def test_the_limit_grows_with_the_latency_of_a_store(world):
    database, _, _, caller = await shop(world, 700)
    database.latency_s = 1.5
    caller.run(offer, lambda _: till(0).add(), 2, 10)
    await asyncio.sleep(2)  # The host knows the latency now, so no probe overtakes a save.
    assert not any(await caller.run(offer, lambda number: till(number % 700).add(), 3000, 250))


@pytest.mark.slow
@story
async def test_the_limit_of_a_host_recovers_although_its_store_is_never_as_quick_again(world):
    database, _, _, caller = await shop(world, 300)
    database.latency_s = 0.1
    calls = caller.run(offer, lambda number: till(number % 300).add(), 50 * 100, 100)
    for database.latency_s, seconds in (0.7, 3), (4, 10), (1, 0):
        await asyncio.sleep(seconds)
    outcomes = await calls
    assert any(outcomes)
    assert not any(outcomes[40 * 100 :])


@pytest.mark.slow
@story
async def test_hasty_calls_keep_no_bound_on_patient_ones(world):
    database, _, _, caller = await shop(world, 300)
    hasty = caller.run(offer, lambda _: Till.ref(299, timeout=1).work(0), 75, 5)
    patient = caller.run(offer, lambda number: till(number % 299).add(), 15 * 200, 200)
    for database.latency_s, seconds in (0.4, 1), (1.8, 4), (0.4, 0):
        await asyncio.sleep(seconds)
    await hasty
    assert not any((await patient)[10 * 200 :])


@pytest.mark.slow
@story
async def test_hot_keys_that_share_nothing_cost_other_keys_nothing(world):
    _, _, _, caller = await shop(world, 100)
    hot = caller.run(offer, lambda number: till(number % 70).work(1), 1400, 140)
    assert not any(await caller.run(offer, lambda number: till(70 + number % 30).work(0.01), 200, 20))
    assert any(map(is_refusal, await hot))


@pytest.mark.slow
@story
async def test_starts_do_not_crowd_out_their_calls_if_the_store_had_a_queue_before_them(world):
    database, _, _, caller = await shop(world, 100)
    database.request_s = 0.02  # A first call needs two requests, so 25 a second can succeed.
    outcomes = await caller.run(offer, lambda key: till(key).add(), 2400, 120)
    assert outcomes[1200:].count(None) >= 0.9 * 250
    assert all(map(is_refusal, filter(None, outcomes[1200:])))


@pytest.mark.slow
@pytest.mark.parametrize("rate", [2, 10])
@pytest.mark.parametrize("seconds", [1.5, 2.0, 2.4, 3.0, 4.0])
@story
async def test_a_hot_key_stays_at_its_capacity_if_each_call_takes_much_of_its_timeout(world, seconds, rate):
    _, _, _, caller = await shop(world, 1)
    outcomes = await caller.run(offer, lambda _: till(0).work(seconds), 80 * rate, rate)
    assert outcomes[20 * rate :].count(None) >= 0.8 * 60 / seconds


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_the_slow_link_of_one_caller_costs_the_starts_of_another_nothing(world):
    database, _, host, near, far = await shop(world, 5, callers=2)
    database.latency_s = 0.5
    world.link(far, host).bandwidth = 4_000
    of_far = far.run(offer, lambda number: till(number % 5).work(0), 3000, 100)
    assert not any(await near.run(offer, lambda number: till(100 + number).add(), 3000, 100))
    assert any(map(is_refusal, await of_far))


@story
async def test_a_node_that_reads_its_answers_late_names_itself_as_the_cause(world, monkeypatch):
    database, _, host, caller = await shop(world, 1)
    database.latency_s = 60
    monkeypatch.setattr(Inbox, "lag_s", lambda _: 3.0)  # The simulator has no CPU that could fall behind.
    with pytest.raises(CallTimeout, match=f"not sent: this node is overloaded, and reads the answers of {host.name}"):
        await caller.run(till(1).add)
