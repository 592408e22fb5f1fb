"""An entity works only for callers who wait, and an overloaded one answers as many calls as it can."""

import asyncio
from contextlib import suppress

import pytest

from barrel_p2p import (
    Atom,
    CallTimeout,
    EncodeError,
    Entity,
    GenServer,
    Overloaded,
    Refused,
    call,
    cast,
    entity,
    method,
    self_pid,
    send,
)
from barrel_p2p.entities.hosting.health import Health
from barrel_p2p.entities.overload import admission
from harness.stories import story

both = pytest.mark.parametrize("place", ["same node", "other node"])
SERVICE_S = 0.1


class Product(Entity):
    kind = "product"

    def __init__(self, begun):
        self.begun = begun

    @method
    async def price(self, number: int, seconds: float = SERVICE_S) -> int:
        self.begun.append(number)
        await asyncio.sleep(seconds)
        return number

    @method(concurrent=True)
    async def look(self, number: int) -> None:
        self.begun.append(number)

    @method
    async def history(self, number: int):
        self.begun.append(number)
        yield number

    @method(concurrent=True)
    async def watch(self, number: int):
        self.begun.append(number)
        yield number

    async def handle_cast(self, number):
        await self.price(number)

    async def handle_call(self, request, from_):
        if request == "refuse":
            raise Refused(Atom("overloaded"))
        return request


async def shop(world, place):
    """The host, the caller, and the numbers of the calls that have begun."""
    host, other = await world.cluster(2)
    begun, caller = [], host if place == "same node" else other
    await host.run(host.node.entities.register, Product, lambda: Product(begun))
    await caller.run(Product.ref("tea", timeout=60).price, -1)
    begun.clear()
    return host, caller, begun


async def offer(count, rate, timeout=5.0):
    """Call at a fixed rate, and return the outcomes."""
    calls = []
    for number in range(count):
        calls.append(asyncio.create_task(Product.ref("tea", timeout=timeout).price(number)))
        await asyncio.sleep(1 / rate)
    return await asyncio.gather(*calls, return_exceptions=True)


@both
@story
async def test_calls_that_have_timed_out_do_not_begin(world, place):
    _, caller, begun = await shop(world, place)
    outcomes = await caller.run(offer, 200, 10_000)
    answered = [each for each in outcomes if type(each) is int]
    await asyncio.sleep(30)
    assert answered == list(range(len(answered))) and len(answered) >= 48
    assert len(begun) <= len(answered) + 2


@pytest.mark.slow
@both
@pytest.mark.parametrize(("count", "timeout"), [(48, 5.0), (500, 60.0), (500, None), (20, float("inf"))])
@story
async def test_a_burst_that_fits_its_timeouts_only_waits(world, place, count, timeout):
    _, caller, _ = await shop(world, place)
    assert await caller.run(offer, count, 10_000, timeout) == list(range(count))


@both
@pytest.mark.parametrize("before", [10, 30])
@story
async def test_a_hasty_caller_gets_no_patient_caller_refused(world, place, before):
    _, caller, _ = await shop(world, place)
    timeouts = [5.0] * before + [0.3] + [5.0] * 10

    async def burst():
        calls = (Product.ref("tea", timeout=timeout).price(number) for number, timeout in enumerate(timeouts))
        return await asyncio.gather(*calls, return_exceptions=True)

    outcomes = await caller.run(burst)
    assert isinstance(outcomes.pop(before), CallTimeout)
    assert outcomes == [number for number in range(len(timeouts)) if number != before]


@story
async def test_an_error_shows_no_deadline_in_the_way_to_a_value(world):
    _, caller, _ = await shop(world, "other node")
    ways = []
    for timeout in (None, 5.0):
        with pytest.raises(EncodeError) as error:
            await caller.run(call, entity("product", "tea"), ("price", object()), timeout)
        ways.append(list(error.value.way))
    assert ways[0] == ways[1] and len(ways[0]) == 1


@pytest.mark.slow
@both
@pytest.mark.parametrize("load", [1.5, 3, 10])
@story
async def test_a_hot_key_stays_at_its_capacity_and_recovers(world, place, load):
    _, caller, begun = await shop(world, place)
    rate = load / SERVICE_S
    rush = caller.run(offer, int(60 * rate), rate)
    await asyncio.sleep(30)
    in_first_half = len(begun)
    await asyncio.sleep(30)
    in_second_half = begun[in_first_half:]
    outcomes = await rush
    assert sum(type(outcomes[number]) is int for number in in_second_half) >= 0.95 * 30 / SERVICE_S
    late = outcomes[len(outcomes) // 2 :]
    errors = [each for each in late if type(each) is not int]
    assert all(
        isinstance(each, Overloaded) and "overloaded" in str(each) and "not sent" in str(each) for each in errors
    )
    assert begun == sorted(begun)
    assert not [number for number in begun if "overloaded" in str(outcomes[number])]
    await asyncio.sleep(2)
    assert await caller.run(offer, 40, 10_000) == list(range(40)), "the next burst only waits"


@pytest.mark.slow
@both
@story
async def test_the_callers_of_a_hot_key_refuse_the_excess_and_no_other_call(world, place, monkeypatch):
    _, caller, _ = await shop(world, place)
    turned_away, by_host = Health.turned_away, []
    monkeypatch.setattr(Health, "turned_away", lambda *given: by_host.append(world.now) or turned_away(*given))

    async def browse():
        for _ in range(40):
            await asyncio.gather(*(Product.ref(key).price(0, 0) for key in range(40)))
            await asyncio.sleep(0.5)

    others = caller.run(browse)
    outcomes = await caller.run(offer, 1200, 60)
    # A host counts from when it sees a call. So the last call that it admits may just miss the caller's deadline.
    first_refused = next(at for at, each in enumerate(outcomes) if "overloaded" in str(each))
    others_than_last = outcomes[: first_refused - 1] + outcomes[first_refused:]
    errors = [each for each in others_than_last if type(each) is not int]
    assert all("overloaded" in str(each) for each in errors), "refusals begin before a call times out"
    assert sum(type(each) is int for each in outcomes[600:]) >= 0.95 * 10 / SERVICE_S
    assert sum(at > world.now - 10 for at in by_host) < 30
    await others


@pytest.mark.slow
@both
@story
async def test_bursts_only_wait_again_after_a_rush(world, place):
    _, caller, _ = await shop(world, place)
    await caller.run(offer, 300, 30)

    async def burst():
        await asyncio.sleep(1)
        calls = (Product.ref("tea").price(number, 0.005) for number in range(150))
        return await asyncio.gather(*calls, return_exceptions=True)

    outcomes = [await caller.run(burst) for _ in range(6)]
    assert outcomes[4:] == [list(range(150))] * 2


@pytest.mark.slow
@both
@story
async def test_calls_behind_a_pause_only_wait(world, place):
    _, caller, _ = await shop(world, place)

    async def steady():
        calls = []
        for number in range(400):
            calls.append(asyncio.create_task(Product.ref("tea").price(number, 4 if number == 5 else 0.01)))
            await asyncio.sleep(0.025)
        return await asyncio.gather(*calls)

    assert await caller.run(steady) == list(range(400))


@pytest.mark.slow
@story
async def test_callers_that_retry_at_once_let_the_event_loop_turn(world):
    _, caller, _ = await shop(world, "other node")

    async def insist(number):
        for _ in range(1000):
            with suppress(CallTimeout):
                return await Product.ref("tea", timeout=0.1).price(number, 0.005)
        return None

    async def all_insist():
        return await asyncio.gather(*map(insist, range(50)))

    rush = caller.run(offer, 20, 20, 0.1)
    await asyncio.sleep(0.9)
    assert await caller.run(all_insist) == list(range(50))
    await rush


@pytest.mark.slow
@both
@story
async def test_streams_and_concurrent_calls_begin_only_for_callers_who_wait(world, place):
    _, caller, begun = await shop(world, place)

    async def ask(timeout, first):
        tea = Product.ref("tea", timeout=timeout)
        calls = tea.look(first), anext(tea.history(first + 1)), anext(tea.watch(first + 2))
        return await asyncio.gather(*calls, return_exceptions=True)

    slow = caller.run(Product.ref("tea").price, 0, 3)
    await asyncio.sleep(0.1)
    hasty, patient = await asyncio.gather(caller.run(ask, 1, 1), caller.run(ask, 10, 4))
    assert [type(each) for each in hasty] == [CallTimeout] * 3 and patient == [None, 5, 6]
    assert await slow == 0 and sorted(begun) == [0, 4, 5, 6]


@both
@story
async def test_a_cancelled_call_does_not_begin(world, place):
    _, caller, begun = await shop(world, place)

    async def ask():
        calls = [asyncio.create_task(Product.ref("tea").price(number, 1)) for number in range(3)]
        await asyncio.sleep(0.5)
        calls[1].cancel()
        await asyncio.wait(calls)

    await caller.run(ask)
    assert begun == [0, 2]


@pytest.mark.slow
@both
@pytest.mark.parametrize("timeout", [5.0, True])
@story
async def test_requests_and_refusals_of_users_arrive_as_they_are(world, place, timeout):
    _, caller, _ = await shop(world, place)
    request = Atom("$within"), 1, 2
    assert await caller.run(call, entity("product", "tea"), request, timeout) == request
    with pytest.raises(Refused, match="overloaded"):
        await caller.run(call, entity("product", "tea"), "refuse", timeout)


@story
async def test_a_backlog_of_other_messages_is_searched_for_calls_only_once(world, monkeypatch):
    _, caller, begun = await shop(world, "same node")
    call_in, looks = admission.call_in, []
    monkeypatch.setattr(admission, "call_in", lambda request: looks.append(request) or call_in(request))
    monkeypatch.setattr(Product, "handle_info", lambda self, message: self.handle_cast(0))
    message = "looks like a call", (await caller.run(self_pid), None), None
    await caller.run(lambda: [send(entity("product", "tea"), message) for _ in range(100)])
    await world.until(lambda: len(begun) == 100)
    assert 0 < len(looks) <= 100


@story
async def test_the_deadline_holds_if_the_caller_falls_silent(world):
    _, caller, begun = await shop(world, "other node")
    calls = caller.run(offer, 100, 10_000, 1.0)
    await asyncio.sleep(0.2)
    caller.freeze(8)
    await calls
    assert len(begun) < 20


@both
@story
async def test_casts_and_calls_of_plain_servers_have_no_deadline(world, place):
    host, caller, begun = await shop(world, place)

    class Plain(GenServer):
        async def handle_call(self, number, from_):
            begun.append(number)
            await asyncio.sleep(SERVICE_S)

    async def rush(server):
        for number in range(100):
            cast(entity("product", "tea"), number)
        await asyncio.gather(*(call(server, number, 1) for number in range(100)), return_exceptions=True)

    await caller.run(rush, await host.run(Plain.start))
    await asyncio.sleep(15)
    assert sorted(begun) == sorted([*range(100)] * 2)


@pytest.mark.slow
@both
@pytest.mark.parametrize("trouble", ["rush", "slow call"])
@story
async def test_workers_that_keep_a_key_busy_are_refused_only_while_it_is_overloaded(world, place, trouble):
    _, caller, _ = await shop(world, place)
    end, failed_at = world.now + 40, []

    async def work():
        while world.now < end:
            try:
                await Product.ref("tea").price(0)
            except CallTimeout:
                failed_at.append(world.now)
                await asyncio.sleep(0.2)

    workers = [caller.run(work) for _ in range(10)]
    await asyncio.sleep(2)
    await (caller.run(offer, 180, 30) if trouble == "rush" else caller.run(Product.ref("tea", timeout=60).price, 0, 5))
    over = world.now
    await asyncio.gather(*workers)
    assert not [at for at in failed_at if at > over + 5]
