"""``@batched`` in plain servers, pools and entities."""

import asyncio
import logging
from contextlib import suppress
from random import Random

import pytest

from barrel_p2p import (
    CallError,
    CallTimeout,
    GenServer,
    Refused,
    Stop,
    batched,
    cast_method,
    entity,
    exit,
    method,
    self_pid,
    stop,
    via,
)
from barrel_p2p.metrics import prometheus_text
from barrel_p2p.process.current import current_process
from barrel_p2p.servers.stuck import STUCK_S
from harness.logs import logged, warnings_of
from harness.samples import seeds
from harness.stories import story

SIZE = 4
BATCH_S = 0.1
POOL = via("pool", "upper")
each_role = pytest.mark.parametrize("role", ["server", "pool", "entity"])
batches = []
events = []


@pytest.fixture(autouse=True)
def nothing_has_run():
    batches.clear()
    events.clear()


class Upper(GenServer):
    async def init(self, key=None):
        yield
        events.append("released")

    @method(max_concurrency=2 * SIZE, cancellable=True)
    async def upper(self, text: str):
        return await self._upper(text)

    @method(concurrent=True)
    async def all_within(self, texts, seconds):
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                return await asyncio.gather(*map(self._upper, texts))

    @method
    async def alone(self, text):
        return await self._upper(text)

    @method
    async def pid(self):
        return self_pid()

    @method
    async def busy_s(self):
        return current_process().meter.busy_seconds()

    @batched(SIZE)
    async def _upper(self, texts):
        batches.append(texts)
        events.append("begun")
        try:
            await asyncio.sleep(1000 if "hang" in texts else BATCH_S)
        finally:
            await asyncio.sleep(0.001)
            events.append("ended")
        if "crash" in texts:
            raise OSError("the model is broken")
        if "stop" in texts:
            raise Stop("out of memory")
        errors = {"refused": Refused("no"), "wrong": ValueError("no")}
        return [errors.get(text, text.upper()) for text in texts if text != "skipped"]


class Service:
    """One server, and a node that calls it."""

    async def start(self, world, role, server=Upper):
        self.caller, self.host = await world.cluster(2)
        self._server = server
        self._address = {"server": ("upper", self.host.name), "pool": POOL, "entity": entity("upper", 1)}[role]
        if role == "entity":
            await self.host.run(self.host.node.entities.register, "upper", server)
        else:
            await self.host.run(lambda: server.start(name=POOL if role == "pool" else "upper"))
        self.pid = await self.call("pid", timeout=60)
        return self

    def call(self, name, *arguments, timeout=5):
        return self.caller.run(getattr(self._server.at(self._address, timeout=timeout), name), *arguments)

    async def together(self, texts):
        """The results of calls that reach the server at once. The class of an error stands for it."""

        async def program():
            return await asyncio.gather(*map(self._server.at(self.pid).upper, texts), return_exceptions=True)

        return [each if isinstance(each, str) else type(each) for each in await self.host.run(program)]


@pytest.mark.slow
@each_role
@pytest.mark.parametrize("seed", seeds(1, for_release=50))
@story
async def test_each_caller_gets_its_own_result_whoever_leaves(world, role, seed):
    rng = Random(seed)
    service = await Service().start(world, role)
    timeouts = {f"text {number:02}": rng.choice([0.03, 0.15, 60, 60]) for number in range(50)}
    calls = []
    for text, timeout in timeouts.items():
        calls.append(service.call("upper", text, timeout=timeout))
        await asyncio.sleep(rng.choice([0, 0, 0, 0.01, 0.15]))
    for text, result in zip(timeouts, await asyncio.gather(*calls, return_exceptions=True), strict=True):
        assert result == text.upper() or (timeouts[text] < 1 and isinstance(result, CallTimeout))
    await asyncio.sleep(1)
    items = [text for batch in batches for text in batch]
    assert len(items) == len(set(items))
    assert max(map(len, batches)) == SIZE
    assert events == ["begun", "ended"] * len(batches)


@each_role
@story
async def test_a_function_that_never_awaits_gets_full_batches_in_order(world, role):
    class Blocking(Upper):
        @batched(SIZE)
        async def _upper(self, texts):
            batches.append("".join(texts))
            return texts

    service = await Service().start(world, role, Blocking)
    await service.together("abcdefghijklmnopqr")
    assert batches == ["abcd", "efgh", "ijkl", "mnop", "qr"]


@story
async def test_an_item_waits_for_others_only_until_its_batch_is_full(world):
    class Patient(Upper):
        @batched(3, wait=2)
        async def _upper(self, texts):
            batches.append(("".join(texts), round(world.now - began, 1)))
            return texts

    service = await Service().start(world, "server", Patient)
    began = world.now
    for text in "abcde":
        last = service.call("upper", text)
        await asyncio.sleep(0.5)
    await last
    assert batches == [("abc", 1.0), ("de", 3.5)]


@each_role
@story
async def test_an_exception_among_the_results_fails_only_its_call(world, role):
    service = await Service().start(world, role)
    assert await service.together(["a", "refused", 5, "wrong", "b"]) == ["A", Refused, Refused, CallError, "B"]


@pytest.mark.slow
@each_role
@pytest.mark.parametrize(
    ("text", "error"),
    [("crash", "the model is broken"), ("skipped", "2 results for 3 items"), ("stop", "out of memory")],
)
@story
async def test_a_raised_exception_fails_the_batch_and_is_logged_once(world, role, text, error):
    service = await Service().start(world, role)
    assert await service.together(["a", text, "b"]) == [CallError] * 3
    if role == "entity" or (role == "pool" and text != "stop"):
        assert await service.call("upper", "c") == "C"
    await service.host.stop()  # It logs the counts of repeated lines.
    assert len(logged(world, error, logging.ERROR)) == 1


@story
async def test_a_cancelled_call_leaves_the_queue_and_a_failure_without_callers_is_logged(world):
    service = await Service().start(world, "server")
    for text in "crash", "late":
        with pytest.raises(CallTimeout):
            await service.call("upper", text, timeout=BATCH_S / 4)
    assert await service.call("upper", "a") == "A"
    assert batches == [["crash"], ["a"]]
    assert len(logged(world, "the model is broken")) == 1


@story
async def test_a_hanging_batch_shows_as_stuck(world):
    service = await Service().start(world, "pool")
    with pytest.raises(CallTimeout):
        await service.call("upper", "hang", timeout=1)
    await asyncio.sleep(STUCK_S + 3)
    (warning,) = warnings_of(world, "is stuck")
    assert "in Upper._upper" in warning.text
    assert await service.call("busy_s") == pytest.approx(STUCK_S + 4, abs=0.1)


@pytest.mark.slow
@story
async def test_a_call_can_have_many_items_and_a_timeout_of_its_own(world):
    service = await Service().start(world, "server")
    assert await service.call("all_within", "abcde", 1) == [*"ABCDE"]
    assert await service.call("all_within", ["hang"], 1) is None


@each_role
@story
async def test_a_graceful_stop_finishes_the_batches_before_the_cleanup(world, role):
    service = await Service().start(world, role)
    calls = [service.call("upper", text) for text in "abcdefg"]
    await asyncio.sleep(BATCH_S / 2)
    await service.host.stop()
    assert await asyncio.gather(*calls) == [*"ABCDEFG"]
    assert events == ["begun", "ended"] * len(batches) + ["released"]


@pytest.mark.parametrize(("name", "end"), [("upper", stop), ("upper", exit), ("alone", exit)])
@story
async def test_a_server_that_ends_cancels_its_batch_before_the_cleanup(world, name, end):
    service = await Service().start(world, "server")
    for _ in range(SIZE + 1):
        await service.host.run(cast_method, getattr(Upper.at(service.pid), name), "hang")
    await asyncio.sleep(1)
    await service.host.run(end, service.pid, "shutdown")
    await asyncio.sleep(1)
    assert events == ["begun", "ended", "released"]
    assert not warnings_of(world)


@story
async def test_the_function_works_in_init_in_the_cleanup_and_without_a_server(world):
    class Warm(Upper):
        async def init(self):
            await self._upper("first")
            yield
            await self._upper("last")

    service = await Service().start(world, "server", Warm)
    await service.host.run(stop, service.pid)
    assert batches == [["first"], ["last"]]
    assert await Upper().upper("a") == "A"
    with pytest.raises(Refused):
        await Upper().upper("refused")


@pytest.mark.slow
@story
async def test_the_metrics_count_each_batch_once(world):
    service = await Service().start(world, "pool")
    await service.together("abcdefg")
    await service.call("all_within", "abc", 1)
    await service.call("alone", "a")
    await asyncio.sleep(1)
    assert await service.call("busy_s") == pytest.approx(4 * BATCH_S, rel=0.05)
    lines = (await service.host.run(prometheus_text, service.host.node)).splitlines()
    values = {line.partition("{")[0]: float(line.split()[-1]) for line in lines if 'function="Upper._upper"' in line}
    assert (values["barrel_p2p_batch_size_count"], values["barrel_p2p_batch_size_sum"]) == (4, 11)


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("timeout", [0.5, 2])
@story
async def test_a_pool_keeps_nine_tenths_of_its_goodput_at_twice_its_capacity(world, timeout):
    service = await Service().start(world, "pool")
    await service.caller.run(lambda: Upper.start(name=POOL))
    capacity = 2 * SIZE / BATCH_S
    answered_at = []

    async def request():
        with suppress(CallTimeout):
            await service.call("upper", "a", timeout=timeout)
            answered_at.append(world.now - began)

    began = world.now
    async with asyncio.TaskGroup() as requests:
        while world.now - began < 16:
            requests.create_task(request())
            await asyncio.sleep(world.rng.expovariate(2 * capacity))
    goodput = sum(4 <= moment < 16 for moment in answered_at) / 12  # The queues have filled by then.
    assert goodput >= 0.9 * capacity


def test_mistakes_are_refused_where_the_function_is_defined():
    async def public(self, items): ...

    def _blocking(self, items): ...

    for function in public, _blocking:
        with pytest.raises(TypeError, match="async def whose name begins with _"):
            batched(4)(function)
    with pytest.raises(TypeError, match=r"@batched\(16\)"):
        batched(public)
    for size, wait in (0, 0), (1, -1), (1, float("nan")), (1, float("inf")):
        with pytest.raises(ValueError, match="must be"):
            batched(size, wait=wait)
