"""What a pool does beside its guarantees: messages, names, stops and metrics."""

import asyncio

import pytest

from barrel_p2p import (
    CallError,
    CallTimeout,
    ChildSpec,
    GenServer,
    NoProc,
    StartError,
    Supervisor,
    call,
    cast,
    exit,
    receive,
    self_pid,
    send,
    spawn,
    via,
)
from barrel_p2p.metrics.meter import MAX_NAMES
from barrel_p2p.observe.findings import problems_of
from harness.pools import POOL, Worker, failures, fleet, pid_on, series, traffic
from harness.stories import story


@pytest.mark.slow
@pytest.mark.parametrize("function", [cast, send])
@story
async def test_messages_are_spread_and_avoid_a_lost_instance(world, function):
    caller, workers, log = await fleet(world, 3)

    async def receivers():
        log.clear()
        await caller.run(lambda: [function(POOL, 0) for _ in range(60)])
        await world.until(lambda: len(log) == 60, 1)
        return {home for home, _ in log}

    assert len(await receivers()) == 3
    workers[0].kill()
    await world.until(lambda: workers[0].name not in caller.node.nodes())
    assert len(caller.node.registry.lookup("work")) == 3
    assert len(await receivers()) == 2


@story
async def test_an_instance_that_the_program_stops_waiting_for_is_the_last_choice(world):
    caller, (sick, _), _ = await fleet(world, 2, via("registry", "work"))
    await sick.run(cast, pid_on(sick), 1000)
    failed = [await failures([caller.run(lambda: asyncio.wait_for(call(POOL, 0), 1))]) for _ in range(30)]
    assert sum(map(len, failed)) == 1


@pytest.mark.slow
@story
async def test_an_idle_pool_holds_no_connection_even_to_a_suspect(world):
    caller, workers, _ = await fleet(world, 8, active_size=3, dist_gc_min_age_ms=20_000, dist_gc_sweep_period_ms=5_000)
    assert len(await failures([caller.run(call, POOL, 1000) for _ in workers])) == 8
    assert await failures(await traffic(caller, 1, 1)) and len(caller.node.nodes()) == 8
    await world.until(lambda: set(caller.node.nodes()) == set(caller.node.active_view()))


@story
async def test_a_node_has_one_instance_from_the_beginning_of_its_init(world):
    (host,) = await world.cluster(1)
    with pytest.raises(StartError):
        await host.run(Worker.start, host.node, [], "no number", name=POOL)
    assert host.node.ready
    first = host.run(Worker.start, host.node, [], 5, name=POOL)
    with pytest.raises(StartError) as raised:
        await host.run(Worker.start, host.node, [], name=POOL)
    for function in call, send:
        with pytest.raises(NoProc):
            await host.run(function, POOL, 0)
    assert raised.value.reason == ("already_started", await first)


@story
async def test_supervised_children_are_offered_again_and_their_restarts_count(world):
    async def listen():
        send(await receive(), "heard")
        await receive()

    async def ask():
        send(via("pool", "listener"), self_pid())
        return await receive(timeout=1)

    async def app(node):
        children = [ChildSpec(1, (Worker, (node, [])), name=POOL), ChildSpec(2, listen, name=via("pool", "listener"))]
        await Supervisor.start_link(children, name="top", strategy="one_for_all")

    (host,) = await world.cluster(1, app)
    assert series(host, "supervisor.restarts") == {("top",): 0}
    await host.run(exit, pid_on(host), "kill")
    await asyncio.sleep(0.1)
    assert await host.run(call, POOL, 0) == host.name and await host.run(ask) == "heard"
    assert series(host, "supervisor.restarts") == {("top",): 1}
    (problem,) = await host.run(problems_of, host.node, host.node.telemetry.metrics())
    assert (problem["what"], problem["detail"]) == ("restarting", "its child 1 has ended: killed")


@pytest.mark.slow
@story
async def test_a_stop_finishes_calls_for_its_drain_timeout_and_offers_nothing_new(world):
    caller, (worker,), _ = await fleet(world, 1, drain_timeout_ms=200_000)
    handle = Worker.at(POOL, timeout=None)
    in_time, too_long = caller.run(handle.beside, 190), caller.run(handle.beside, 210)
    starting = worker.run(Worker.start, worker.node, [], 5, name=via("pool", "late"))
    await asyncio.sleep(1)
    stopping = asyncio.create_task(worker.stop())
    assert await starting and await in_time == worker.name
    assert not caller.node.registry.lookup("late") and "drain_timeout_ms" not in str(world.log)
    with pytest.raises(CallError):
        await too_long
    await stopping
    assert "(1, of Worker), because drain_timeout_ms=200000" in str(world.log)


@pytest.mark.parametrize(("shutdown", "is_flushed"), [(30, True), ("infinity", True), (10, False)])
@story
async def test_a_function_child_has_its_whole_shutdown_time(world, shutdown, is_flushed):
    flushed = []

    async def writer():
        try:
            await receive()
        finally:
            await asyncio.sleep(20)
            flushed.append(True)

    (host,) = await world.cluster(1, lambda node: Supervisor.start_link([ChildSpec(1, writer, shutdown=shutdown)]))
    await host.stop()
    assert bool(flushed) == is_flushed


@story
async def test_an_rpc_to_the_own_node_runs_in_a_process_that_outlives_the_timeout(world):
    (host,) = await world.cluster(1)
    pids = []

    async def slow():
        await asyncio.sleep(10)
        pids.append(self_pid())

    async def ask():
        pids.append(self_pid())
        await host.node.rpc(host.name, "bank", "slow")

    host.node.export(slow, module="bank")
    with pytest.raises(CallTimeout):
        await host.run(ask)
    await world.until(lambda: len(set(pids)) == 2)


@pytest.mark.parametrize("registry", ["pool", "registry"])
@story
async def test_a_service_has_metrics(world, registry):
    name = via(registry, "work")
    caller, (worker,), _ = await fleet(world, 1, name)
    assert series(worker, "service.instances") == {("work",): 1}
    await caller.run(Worker.at(name).beside, 2)
    for request in 6, "refuse", "raise":
        await failures([caller.run(call, name, request)])
    counts = {outcome: count for (_, outcome), count in series(worker, "service.calls").items()}
    assert counts == {"ok": 2, "refused": 1, "crashed": 1, "interrupted": 0, "dropped": 0}
    assert series(worker, "service.call.duration")["work",].total == pytest.approx(8, abs=0.1)
    await worker.stop()
    await failures([caller.run(call, name, 0)])
    assert series(caller, "service.instances") == {("work",): 0}
    assert series(caller, "service.unanswered") == {
        ("work", "timeout"): 1,
        ("work", "cancelled"): 0,
        ("work", "no_instance"): 1,
        ("work", "nodedown"): 0,
    }


@pytest.mark.slow
@story
async def test_further_names_add_no_series_and_leave_room_for_pools(world):
    (host,) = await world.cluster(1)

    async def count_after(names):
        for name in names:
            await GenServer.start(name=via("registry", name))
            await Supervisor.stop(await Supervisor.start_link([], name=f"supervisor {name}"))
            await failures([call(via("registry", -name - 1), 0)])
        return sum(len(metric.series) for metric in host.node.telemetry.metrics().values())

    await asyncio.sleep(10)
    assert await host.run(count_after, range(2 * MAX_NAMES)) == await host.run(count_after, range(1000, 1300))
    await host.run(Worker.start, host.node, [], name=POOL)
    assert ("work", "ok") in series(host, "service.calls")


@pytest.mark.slow
@story
async def test_losses_and_crashes_are_problems_but_graceful_stops_are_not(world):
    caller, (stops, dies), _ = await fleet(world, 2)

    async def problems():
        await asyncio.sleep(20)
        found = await caller.run(lambda: problems_of(caller.node, caller.node.telemetry.metrics()))
        return {(each["what"], each["subject"].rpartition(">.")[2]) for each in found}

    async def crash():
        raise KeyError

    client = await world.client(contact_nodes=[caller.name])
    await stops.run(GenServer.start, name=via("pool", "retired"))
    await asyncio.sleep(3)
    client.kill()
    await stops.stop()
    assert not await problems()
    dies.kill()
    assert await problems() == {("dead", dies.name), ("vanished", "work")}
    await failures([caller.run(call, POOL, 0), caller.run(spawn, crash)])
    await dies.start(lambda node: Worker.start(node, [], name=POOL), contact_nodes=[caller.name])
    assert await problems() == {("rejected", "work"), ("crashing", "crash")}
    await asyncio.sleep(300)
    assert not await problems()


@story
async def test_a_cancelled_call_sends_no_calls_to_a_silent_instance(world):
    caller, (sick, _), _ = await fleet(world, 2, via("registry", "work"))  # Calls don't move between these.
    await sick.run(cast, pid_on(sick), 1000)
    assert len(await failures([caller.run(call, POOL, 0) for _ in range(2)])) == 1
    assert await failures([caller.run(lambda: asyncio.wait_for(call(POOL, 1), 0.1))])
    assert not await failures([caller.run(call, POOL, 0) for _ in range(20)])


@pytest.mark.slow
@pytest.mark.parametrize("is_neighbour", [True, False])
@story
async def test_no_call_fails_at_a_link_that_broke_earlier(world, is_neighbour):
    caller, (sick, _), log = await fleet(world, 2)
    if is_neighbour:
        await world.until(lambda: sick.name in caller.node.active_view())
        world.cut(caller, sick)
        await asyncio.sleep(8)
    else:
        world.cut(world.host("gateway"), sick)
        caller = await world.start("gateway", contact_nodes=[caller.name])
        await world.until(lambda: len(caller.node.registry.lookup("work")) == 2)
    assert not await failures([caller.run(call, POOL, 0) for _ in range(20)])
    world.heal()
    await asyncio.sleep(30)
    assert len(log) == 20


@story
async def test_a_seed_finds_the_server_of_a_node_that_has_just_joined(world):
    seed = await world.start("seed")
    worker = await world.start("worker")
    await worker.run(worker.node.join, seed.name)
    await worker.run(Worker.start, worker.node, [], name=POOL)
    assert await seed.run(call, POOL, 0) == worker.name


class Sink(GenServer):
    async def handle_call(self, request, from_):
        return len(request)

    async def handle_cast(self, request):
        pass


@pytest.mark.slow
@story
async def test_large_requests_for_a_hung_worker_hold_up_no_other_call(world):
    caller, sick, healthy = await world.cluster(3)
    for host in (sick, healthy):
        await host.run(Sink.start, name=POOL)
    await asyncio.sleep(2)
    sick.block(600)

    async def gateway():
        burst = [asyncio.ensure_future(call(POOL, bytes(500_000))) for _ in range(100)]
        await asyncio.sleep(1)
        assert await call(POOL, b"x") == 1
        assert world.now - began < 1.5
        return len(await failures(burst))

    began = world.now
    assert 0 < await caller.run(gateway) < 25, "only those fail that the connection has taken"


@pytest.mark.slow
@story
async def test_casts_wait_for_a_hung_worker_only_once(world):
    caller, sick, healthy = await world.cluster(3)
    for host in (sick, healthy):
        await host.run(Sink.start, name=POOL)
    await asyncio.sleep(2)
    sick.block(600)

    async def producer():
        for _ in range(100):
            cast(POOL, bytes(500_000))
            await asyncio.sleep(0.01)

    await asyncio.wait_for(caller.run(producer), 10)


@pytest.mark.slow
@story
async def test_casts_wait_for_a_worker_that_computes_beyond_its_lease_and_avoid_one_that_has_long_hung(world):
    caller, hung, busy = await world.cluster(3)
    handled = []

    class Recorder(Sink):
        async def handle_cast(self, request):
            handled.append(request)

    for host in hung, busy:
        await host.run(Recorder.start, name=POOL)
    await asyncio.sleep(2)
    await caller.run(call, POOL, b"x")
    hung.block(600)
    await asyncio.sleep(15)
    await caller.run(call, POOL, b"x")
    await asyncio.sleep(60)
    busy.block(20)
    await world.until(lambda: busy.name not in caller.node.members())
    for number in range(20):
        await caller.run(cast, POOL, number)
    await asyncio.sleep(20)
    assert handled == list(range(20))


@story
async def test_the_first_call_of_a_restarted_gateway_waits_until_it_has_joined(world):
    caller, (worker,), _ = await fleet(world, 1)
    await asyncio.sleep(5)
    await caller.restart()
    assert not caller.node.ready
    assert await caller.run(call, POOL, 0) == worker.name
