"""The guarantees of ``docs/reference/pools.md``, on simulated nodes."""

import asyncio
import re
from collections import Counter

import pytest

from barrel_p2p import CallError, CallTimeout, GenServer, NodeDown, NoProc, call, cast, spawn, whereis
from barrel_p2p.observe.findings import problems_of
from guarantees.promises import promise
from harness.pools import POOL, Worker, failures, fleet, pid_on, series, traffic
from harness.stories import story


@pytest.mark.slow
@promise("pools", "fewest-open-calls")
@story
async def test_a_call_goes_to_the_instance_with_the_fewest_open_calls_and_streams(world):
    _, workers, _ = await fleet(world, 3)
    caller = workers[0]  # Its own instance is one among the others.
    answers = await asyncio.gather(*(caller.run(call, POOL, 0.1) for _ in range(30)))
    assert list(Counter(answers).values()) == [10, 10, 10]

    async def beside_a_stream():
        async for streaming in Worker.at(POOL).items(100):
            return streaming, {await call(POOL, 0) for _ in range(40)}

    streaming, others = await caller.run(beside_a_stream)
    assert others == {host.name for host in workers} - {streaming}


@pytest.mark.slow
@promise("pools", "last-choice")
@pytest.mark.parametrize("fault", ["handler", "loop", "link"])
@story
async def test_a_silent_instance_costs_one_call_and_returns_after_a_probe(world, fault):
    caller, (sick, *_), log = await fleet(world, 3)
    if fault == "handler":
        await sick.run(cast, pid_on(sick), 45)
    elif fault == "loop":
        sick.block(45)
    else:
        world.cut(caller, sick)
    assert len(await failures(await traffic(caller, 5, 40))) == (0 if fault == "handler" else 1)  # That call moves.
    world.heal()
    assert sick.name in await asyncio.gather(*await traffic(caller, 2, 60))
    assert {request for _, request in log} <= {0.1, 45}  # no probe


@promise("pools", "last-choice")
@story
async def test_the_last_choice_is_still_called(world):
    caller, (only,), _ = await fleet(world, 1)
    with pytest.raises(CallTimeout, match=only.name):
        await caller.run(call, POOL, 7)
    assert await caller.run(call, POOL, 0) == only.name


@promise("pools", "last-choice")
@pytest.mark.parametrize("answered", [0.5, "refuse"])
@story
async def test_any_answer_ends_the_suspicion_of_an_instance(world, answered):
    caller, (slow,), log = await fleet(world, 1)
    calls = [caller.run(call, POOL, 2, 1), caller.run(call, POOL, answered)]
    await asyncio.sleep(0.1)
    await caller.run(cast, POOL, 20)  # The probe waits behind it.
    await failures(calls)
    await caller.run(Worker.start, caller.node, log, name=POOL)
    await world.until(lambda: len(caller.node.registry.lookup("work")) == 2)
    assert {await caller.run(whereis, POOL) for _ in range(30)} == {pid_on(slow), pid_on(caller)}


@promise("pools", "without-lease")
@story
async def test_an_instance_without_a_lease_comes_after_one_that_has_timed_out(world):
    caller, (hung, slow), _ = await fleet(world, 2)
    await caller.run(call, POOL, 0)
    hung.block(100)
    await world.until(lambda: hung.name not in caller.node.members())
    with pytest.raises(CallTimeout, match=slow.name):
        await caller.run(call, POOL, 10)
    assert await asyncio.gather(*(caller.run(call, POOL, 0, 30) for _ in range(10))) == [slow.name] * 10


@promise("pools", "at-most-once")
@story
async def test_only_a_request_that_was_certainly_not_handled_goes_to_another_instance(world):
    caller, (stops, dies, stays), log = await fleet(world, 3)
    stopping = caller.run(call, pid_on(stops), "stop")
    answers = await asyncio.gather(*(caller.run(call, POOL, 0.1) for _ in range(9)))
    assert set(answers) == {dies.name, stays.name} and len(log) == 10 and await failures([stopping])

    log.clear()
    running = [caller.run(call, POOL, 2, 30) for _ in range(2)]
    await asyncio.sleep(1)
    dies.kill()
    assert [type(error) for error in await failures(running)] == [NodeDown] and len(log) == 2
    assert not await failures(await traffic(caller, 5, 3))


@promise("pools", "offered-when-ready")
@story
async def test_a_server_is_offered_after_its_init_its_join_and_its_maps(world):
    class Flagged(GenServer):
        async def init(self, node, init_s):
            await asyncio.sleep(init_s)
            self.flags = node.maps.open("flags")

        async def handle_call(self, request, from_):
            return self.flags.get("on")

    (seed,) = await world.cluster(1)
    await seed.run(lambda: seed.node.maps.open("flags").update(on=True))
    late = world.host("late")
    world.cut(seed, late)
    await late.start(lambda node: Flagged.start(node, 0, name=POOL), contact_nodes=[seed.name])
    early = late.run(call, POOL, "flag", 60)
    await asyncio.sleep(3)
    assert not late.node.registry.lookup("work")
    world.heal()
    assert await early is True
    await late.stop()

    slow = await world.start("slow", lambda node: spawn(Flagged.start(node, 12, name=POOL)), contact_nodes=[seed.name])
    await asyncio.sleep(11)
    assert slow.name in seed.node.members() and not slow.node.ready and not seed.node.registry.lookup("work")
    await world.until(lambda: slow.node.ready)
    assert await seed.run(call, POOL, "flag") is True


@pytest.mark.slow
@promise("pools", "expired-calls")
@pytest.mark.parametrize("is_local", [False, True])
@story
async def test_calls_succeed_within_one_timeout_after_a_rush(world, is_local):
    caller, workers, _ = await fleet(world, 1 if is_local else 4)
    caller = workers[0] if is_local else caller
    capacity = 10 * len(workers)
    rush = await traffic(caller, 3 * capacity, 15)
    recovery = await traffic(caller, capacity / 2, 5)
    assert not await failures(await traffic(caller, capacity / 2, 10))
    assert len(await failures(rush + recovery)) > len(rush) / 2
    assert series(workers[0], "service.calls")["work", "dropped"] > 100


@pytest.mark.slow
@promise("pools", "own-call")
@pytest.mark.parametrize("is_local", [False, True])
@story
async def test_an_exception_fails_only_its_own_call(world, is_local):
    caller, (worker,), _ = await fleet(world, 1)
    caller = worker if is_local else caller
    pid, handle = pid_on(worker), Worker.at(POOL)

    async def stream():
        return [item async for item in handle.items("raise")]

    bystander = caller.run(handle.beside, 3)
    for ask in (lambda: call(POOL, "raise"), lambda: handle.beside(request="raise"), stream):
        with pytest.raises(CallError, match=f"failed on {worker.name}: ValueError") as raised:
            await caller.run(ask)
        assert type(raised.value) is CallError
    await caller.run(cast, POOL, "raise")
    assert is_local or await failures([caller.run(call, POOL, "unsendable")])
    assert await bystander == worker.name and pid_on(worker) == pid


@pytest.mark.slow
@promise("pools", "rolling-update")
@story
async def test_a_rolling_restart_with_a_slow_init_loses_no_call(world):
    (seed,) = await world.cluster(1)
    log = []

    def app(node):
        spawn(Worker.start(node, log, 12, name=POOL))

    workers = [await world.start(name, app, contact_nodes=[seed.name]) for name in "ab"]
    await world.until(lambda: len(seed.node.registry.lookup("work")) == 2)
    calls = asyncio.create_task(traffic(await world.client(contact_nodes=[seed.name]), 8, 35))
    for worker in workers:
        await asyncio.sleep(0.5)
        await worker.restart()
        await world.until(lambda worker=worker: worker.node.ready)
    assert not calls.done()
    assert not await failures(await calls) and len(log) == 8 * 35


@pytest.mark.slow
@promise("pools", "calls-move")
@pytest.mark.parametrize("name", ["alone", "limited"])
@story
async def test_added_workers_share_a_backlog(world, name):
    caller, _, log = await fleet(world, 1)
    calls = [caller.run(getattr(Worker.at(POOL, timeout=None), name), 1) for _ in range(60)]
    for added in "ab":
        await world.start(added, lambda node: Worker.start(node, log, name=POOL), contact_nodes=[caller.name])
    shares = Counter(await asyncio.gather(*calls))
    assert len(shares) == 3 and min(shares.values()) >= 17 and len(log) == 60


@pytest.mark.slow
@promise("pools", "late-calls")
@pytest.mark.parametrize("name", ["alone", "limited"])
@story
async def test_an_overloaded_pool_answers_at_its_capacity(world, name):
    caller, _, _ = await fleet(world, 2)
    patient = []
    calls = []
    for number in range(12 * 40):  # The capacity is four calls per second.
        calls.append(caller.run(getattr(Worker.at(POOL), name), 0.5))
        if number % 100 == 0:
            patient.append(caller.run(getattr(Worker.at(POOL, timeout=10), name), 0))
        await asyncio.sleep(1 / 12)
    assert len(calls) - len(await failures(calls)) >= 0.95 * 4 * 40
    assert not await failures(patient)


@pytest.mark.slow
@promise("pools", "failures")
@story
async def test_an_instance_that_fails_at_once_gets_few_calls_until_it_recovers(world):
    class Broken(Worker):
        async def handle_call(self, request, from_):
            return await super().handle_call("raise" if is_broken else request, from_)

    is_broken = True
    caller, _, log = await fleet(world, 2)
    await caller.run(Broken.start, caller.node, log, name=POOL)
    assert 0 < len(await failures(await traffic(caller, 15, 10))) <= 6
    is_broken = False
    await asyncio.sleep(5)
    assert (await asyncio.gather(*(caller.run(call, POOL, 0.1) for _ in range(30)))).count(caller.name) == 10


@pytest.mark.slow
@promise("pools", "failures")
@story
async def test_the_batch_after_a_timeout_uses_all_instances(world):
    caller, _, _ = await fleet(world, 2)
    assert await failures([caller.run(call, POOL, 6)])
    await asyncio.sleep(2)
    answers = await asyncio.gather(*(caller.run(Worker.at(POOL).beside, 1) for _ in range(20)))
    assert list(Counter(answers).values()) == [10, 10]


@pytest.mark.slow
@promise("pools", "without-lease")
@pytest.mark.parametrize("was_called", [False, True])
@story
async def test_an_instance_without_a_lease_is_called_while_its_transport_answers(world, was_called):
    caller, (worker,), _ = await fleet(world, 1)
    if was_called:
        await caller.run(call, POOL, 0)
    worker.block(25)
    await world.until(lambda: worker.name not in caller.node.members())
    assert await caller.run(call, POOL, 0, 60) == worker.name

    running = caller.run(call, POOL, 100, 22)
    await asyncio.sleep(3)
    worker.power_off()
    with pytest.raises(NodeDown):
        await running
    with pytest.raises(NoProc):
        await caller.run(call, POOL, 0)


@pytest.mark.slow
@promise("pools", "visible")
@pytest.mark.parametrize("name", ["alone", "beside"])
@story
async def test_a_handler_that_outlives_its_caller_is_reported_until_it_ends(world, name):
    caller, (worker,), _ = await fleet(world, 1)

    async def stuck_rows():
        problems = await worker.run(problems_of, worker.node, worker.node.telemetry.metrics())
        return [each["subject"] for each in problems if each["what"] == "stuck"]

    assert await failures([caller.run(getattr(Worker.at(POOL, timeout=40), name), 100)])
    await asyncio.sleep(29)
    assert not await stuck_rows()
    await asyncio.sleep(6)
    assert await stuck_rows() == ["work (Worker)"] and series(worker, "pool.stuck") == {("work",): 1}
    await asyncio.sleep(30)
    assert not await stuck_rows() and series(worker, "pool.abandoned") == {("work",): 1}
    (warning,) = [line.text for line in world.log if "is stuck" in line.text]
    assert "cancellable=True" in warning and "in Worker.handle_call" in warning


@pytest.mark.slow
@promise("pools", "casts")
@pytest.mark.parametrize(
    ("seconds", "begun", "warnings"),
    [([2] * 20, 20, []), ([2, 2, 2, 900, 2], 4, ["(2, of Worker)"]), ([4] * 100, 20, ["(81, of Worker)"])],
    ids=["progress", "stuck", "deadline"],
)
@story
async def test_a_graceful_stop_finishes_casts_and_counts_the_rest(world, seconds, begun, warnings):
    caller, (worker,), log = await fleet(world, 1)
    await caller.run(lambda: [cast(POOL, each) for each in seconds])
    await worker.stop()
    assert len(log) == begun
    assert re.findall(r"unfinished casts (\(.*?\))", str(world.log)) == warnings
