"""``meta``, ``where`` and ``prefer`` in the address of a pool."""

import asyncio
import gc
import statistics
import sys
from contextlib import suppress
from random import Random

import pytest

from barrel_p2p import (
    Atom,
    ChildSpec,
    EncodeError,
    GenServer,
    NameTaken,
    NodeDown,
    NoProc,
    StartError,
    Stop,
    Supervisor,
    call,
    cast,
    export_observer,
    method,
    receive,
    send,
    stop,
    via,
)
from barrel_p2p.observe import services
from barrel_p2p.observe.crawl import Source, consult, crawl
from barrel_p2p.registry import search
from guarantees.promises import promise
from harness.pools import POOL, Worker, failures, labelled_fleet, pid_on
from harness.stories import story

V1, V2 = {"version": 1}, {"version": 2}
NEAR, FAR = {"zone": "near"}, {"zone": "far"}


def pool(**arguments):
    return via("pool", "work", **arguments)


def metas(host, name="work"):
    return [service.meta for service in host.node.registry.lookup(name)]


class Model(Worker):
    @method(max_concurrency=4)
    async def ask(self, seconds):
        return await self.handle_call(seconds, None)


class Interface(GenServer):
    """It doesn't know the limit."""

    @method(idempotent=True)
    async def ask(self, seconds): ...


# --- meta -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("registry", "arguments", "error"),
    [
        ("registry", {"where": V1}, TypeError),
        ("pool", {"prefer": "near"}, TypeError),
        ("pool", {"meta": V1, "where": V1}, TypeError),
        ("pool", {"where": {"version": object()}}, EncodeError),
    ],
)
def test_a_wrong_address_is_refused_where_it_is_made(registry, arguments, error):
    with pytest.raises(error):
        via(registry, "work", **arguments)


@story
async def test_a_start_and_a_call_refuse_the_address_of_the_other(world):
    caller, _, log = await labelled_fleet(world, V1)

    async def read(address):
        return [item async for item in Worker.at(address).items(0)]

    for use in (lambda to: call(to, 0)), (lambda to: cast(to, 0)), (lambda to: send(to, 0)), read:
        with pytest.raises(TypeError, match="is the address for a start"):
            await caller.run(use, pool(meta=V1))
    for address in pool(where=V1), pool(prefer={}):
        with pytest.raises(TypeError, match="Use meta="):
            await caller.run(Worker.start, caller.node, log, name=address)
        with pytest.raises(TypeError, match="Use meta="):
            ChildSpec("worker", Worker, name=address)
    with pytest.raises(StartError, match="must not take more than"):
        await caller.run(Worker.start, caller.node, log, name=pool(meta={"weights": bytes(100_000)}))
    assert not log


@story
async def test_a_supervisor_starts_servers_and_functions_with_their_metadata_each_time(world):
    class Parent(GenServer):
        async def init(self):
            server = ChildSpec("server", (Worker, (host.node, [])), name=pool(meta=V1))
            await Supervisor.start_link([server, ChildSpec("function", receive, name=via("pool", "f", meta=V2))])

    (host,) = await world.cluster(1)
    await host.run(Parent.start)
    await host.run(host.node.registry.update, "work", {"load": 5})
    assert metas(host) == [{"load": 5}]
    await host.run(stop, pool(meta=V1))
    await asyncio.sleep(1)
    assert (metas(host), metas(host, "f")) == ([V1], [V2])


@story
async def test_stop_finds_the_server_of_its_address(world):
    caller, (one, two, three), _ = await labelled_fleet(world, V1, V1, V2)
    await one.run(stop, pool(meta=V2))
    await two.run(stop, pool(meta=V1))
    await asyncio.sleep(1)
    assert [service.node for service in caller.node.registry.lookup("work")] == [one.name]
    with pytest.raises(NoProc):
        await three.run(stop, pool(meta=V2))


@story
async def test_init_changes_one_item_before_any_node_sees_the_server(world):
    class Loader(GenServer):
        async def init(self, registry):
            registry.update("work", {**registry.lookup_local("work").meta, "version": 2})
            with pytest.raises(ValueError, match="must not take more than"):
                registry.update("work", {"weights": bytes(100_000)})
            await asyncio.sleep(1)
            assert not metas(caller)

    caller, host = await world.cluster(2)
    await host.run(Loader.start, host.node.registry, name=pool(meta=V1 | NEAR))
    await world.until(lambda: metas(caller) == [V2 | NEAR])


@promise("pools", "offered-when-ready")
@story
async def test_further_names_are_offered_with_their_server_which_then_stays_offered(world):
    class Named(Worker):
        async def init(self):
            await super().init(host.node, [])
            for name in "second", "dropped":
                registry.register(name, meta=V1)
            registry.update("second", V2)
            registry.unregister("dropped")
            with pytest.raises(NameTaken):
                registry.register("second")

    async def start_and_hold():
        with host.node.hold_readiness():
            pid = await Named.start(name=POOL)
            await asyncio.sleep(1)
            assert caller.node.registry.list() == []
            assert await call(via("pool", "second", where=V2), 0) == host.name
            with pytest.raises(NoProc):
                await call(via("pool", "second", where=V1), 0)
        await world.until(lambda: metas(caller, "second") == [V2])
        with host.node.hold_readiness():
            registry.register("third", pid)
            await asyncio.sleep(1)
            assert caller.node.registry.list() == ["second", "third", "work"]

    caller, host = await world.cluster(2)
    registry = host.node.registry
    await host.run(start_and_hold)


@story
async def test_a_second_instance_on_a_node_is_told_the_rule(world):
    _, (host,), log = await labelled_fleet(world, V1)
    with pytest.raises(StartError, match=r"one instance of each pool, and .* is that of 'work'") as raised:
        await host.run(Worker.start, host.node, log, name=pool(meta=V2))
    assert raised.value.reason == ("already_started", pid_on(host))


@story
async def test_a_server_holds_readiness_only_until_its_name_was_offered_once(world):
    class Connecting(GenServer):
        async def init(self):
            await asyncio.sleep(2)

        async def handle_cast(self, request):
            raise Stop("normal")

    async def is_ready_during_init(name):
        starting = host.run(Connecting.start, name=via("pool", name))
        await asyncio.sleep(1)
        is_ready = host.node.ready
        assert not metas(host, name)
        await host.run(cast, await starting, "stop")
        await asyncio.sleep(0.1)
        return is_ready

    (host,) = await world.cluster(1)
    assert [await is_ready_during_init(name) for name in ("work", "work", "other")] == [False, True, False]
    await host.stop()
    await host.start()
    await world.until(lambda: host.node.ready)
    assert not await is_ready_during_init("work")


@pytest.mark.slow
@story
async def test_the_table_of_services_shows_the_metadata_of_each_instance(world):
    long = {"region": "eu-central-1", "zone": "eu-central-1a", "instance_type": "m6i.large", "version": "2.4.1"}
    caller, (observable, other), _ = await labelled_fleet(world, long, {Atom("zone"): "\x1b"})
    for host in caller, observable:
        export_observer(host.node)
    now = await caller.run(crawl, Source.within(caller.node), 10)
    now.add_directory(await caller.run(consult, Source.within(caller.node)))
    shown = {row[1]: row[-1] for row in services.rows(now, now)}
    assert shown == {"2 instances": "", observable.name: repr(long), other.name: "{Atom('zone'): '\\x1b'}"}


# --- where ------------------------------------------------------------------------------------------------------------


@story
async def test_where_binds_calls_casts_streams_and_moves(world):
    caller, (_, *canaries), log = await labelled_fleet(world, V1, V2, V2)

    async def use(address):
        cast(address, 3)  # The calls behind it move.
        assert not await failures([call(address, 0.1, 2) for _ in range(10)])
        assert len([item async for item in Worker.at(address).items(0)]) == 2

    await caller.run(use, pool(where=V2))
    assert len(log) == 12 and {node for node, _ in log} == {host.name for host in canaries}


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "unplug"])
@pytest.mark.parametrize("canaries", [1, 2])
@story
async def test_where_binds_a_retry(world, fault, canaries):
    caller, (stable, *_), log = await labelled_fleet(world, V1, *[V2] * canaries, server=Model)
    answer = caller.run(Interface.at(pool(where=V2), timeout=60).ask, 1)
    await world.until(lambda: log)
    getattr(world.hosts[log[0][0]], fault)()
    assert list(map(type, await failures([answer]))) == ([NodeDown] if canaries == 1 else [])
    assert len(log) == canaries and stable.name not in dict(log)


@story
async def test_where_binds_the_calls_of_an_exported_address(world):
    front, (stable, canary), _ = await labelled_fleet(world, V1, V2)
    await front.run(front.node.pools.export, pool(where=V2))
    for _ in range(10):
        assert await stable.run(stable.node.rpc, front.name, "barrel_p2p_pool", "call", ["work", 0]) == canary.name


@pytest.mark.slow
@story
async def test_values_compare_as_terms_and_the_error_lists_them(world):
    caller, workers, _ = await labelled_fleet(world, {"v": 1}, {"v": True}, {"v": "a"}, {Atom("v"): 1})
    for where, host in zip(({"v": 1}, {b"v": True}, {"v": b"a"}, {Atom("v"): 1}), workers, strict=True):
        assert {await caller.run(call, pool(where=where), 0) for _ in range(5)} == {host.name}
    with pytest.raises(NoProc) as raised:
        await caller.run(call, pool(where={"v": 1.0}), 0)
    assert str(raised.value).endswith("The instances have {'v': 'a'}, {'v': 1}, {'v': True}, {Atom('v'): 1}")
    assert not raised.value.may_have_run


@story
async def test_the_error_tells_how_to_match_a_very_set(world):
    caller, _, _ = await labelled_fleet(world, {"tags": {"a", "b"}})
    with pytest.raises(NoProc, match=r"the very set of 'tags', write {frozenset"):
        await caller.run(call, pool(where={"tags": {"a", "b"}}), 0)


@story
async def test_a_set_means_any_of_its_items(world):
    caller, hosts, _ = await labelled_fleet(world, V1 | NEAR, V2 | FAR, {"version": 3}, {"version": {1, 2}})

    async def reached(**arguments):
        nodes = await asyncio.gather(*(caller.run(Worker.at(pool(**arguments)).alone, 0) for _ in range(8)))
        return [number for number, host in enumerate(hosts) if host.name in nodes]

    assert await reached(where={"version": {1, 2, 7}}) == [0, 1]
    assert await reached(where={"version": frozenset([1, 2]), "zone": {"far", b"other"}}) == [1]
    assert await reached(where={"version": {frozenset([1, 2])}}) == [3]
    assert await reached(prefer={"version": set()}) == [0, 1, 2, 3]
    preferring = Worker.at(pool(prefer={"version": {2, 3}}))
    assert {await caller.run(preferring.beside, 0) for _ in range(30)} == {hosts[1].name, hosts[2].name}
    with pytest.raises(NoProc, match=r"The instances have {'version': 1}, {'version': 2}"):
        await reached(where={"version": set()})
    await caller.run(stop, pool(meta={"version": {1, 2}}))
    await world.until(lambda: len(metas(caller)) == 3)
    assert hosts[3].node.registry.lookup_local("work") is None


@story
async def test_a_cast_waits_for_any_of_its_versions(world):
    caller, _, log = await labelled_fleet(world, V1)
    versions = {2, 3}
    address = pool(where={"version": versions})
    versions.add(1)
    await caller.run(cast, address, 0)
    await caller.run(Worker.start, caller.node, log, name=pool(meta=V2))
    await asyncio.sleep(1)
    assert log == [(caller.name, 0)]


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize(("how", "where"), [("start", V2), ("update", V2), ("start", {"version": {2, 3}})], ids=str)
@story
async def test_a_call_finds_metadata_that_has_not_arrived_yet(world, how, where):
    *callers, old, new = await world.cluster(10)
    for caller in callers:
        name = str(caller.name)
        await old.run(Worker.start, old.node, [], name=via("pool", name, meta=V1))
        if how == "update":
            await new.run(Worker.start, new.node, [], name=via("pool", name, meta=V1))
        await asyncio.sleep(2)
        if how == "update":
            await new.run(new.node.registry.update, name, V2)
        else:
            await new.run(Worker.start, new.node, [], name=via("pool", name, meta=V2))
        assert await caller.run(call, via("pool", name, where=where), 0) == new.name


@pytest.mark.slow
@story
async def test_ever_new_addresses_leak_nothing_and_flood_nobody(world, monkeypatch):
    caller, _, log = await labelled_fleet(world, V1, V1)
    far_searches = set()
    encode = search.encode_request

    def note(request, reply_to):
        if request.ttl > 1:
            far_searches.add(repr(request.name))
        return encode(request, reply_to)

    async def requests(numbers):
        for number in numbers:
            await call(pool(where=V1, prefer={"zone": number}), 0)
            with suppress(NoProc):
                await call(pool(where={number: number}), 0)
        log.clear()
        gc.collect()
        return sys.getallocatedblocks()

    monkeypatch.setattr(search, "encode_request", note)
    began = world.now
    before = await caller.run(requests, range(300))
    assert await caller.run(requests, range(300, 1300)) - before < 1000
    assert 0 < len(far_searches) <= search.MAX_NARROWED * (1 + (world.now - began) / search.WAIT_S)


@pytest.mark.parametrize(("starts_after", "runs"), [(3, 1), (12, 0)])
@story
async def test_the_cast_of_a_joining_node_waits_ten_seconds_for_its_version(world, starts_after, runs):
    seed, (old,), log = await labelled_fleet(world, V1)
    await seed.run(Worker.start, seed.node, log, name=pool(meta=V2))
    seed.unplug()
    old.unplug()
    late = await world.start("late", contact_nodes=[seed.name])
    await late.run(cast, pool(where=V2), 0)
    await late.run(cast, pool(where={"version": 3}), 0)
    await asyncio.sleep(starts_after)
    seed.plug_in()
    old.plug_in()
    await asyncio.sleep(30)
    assert log == [(seed.name, 0)] * runs


# --- prefer -----------------------------------------------------------------------------------------------------------


async def poisson_load(caller, ask, per_s, seconds, work_s):
    """Return the node and the latency of each call. Each use has the same arrivals."""

    async def timed():
        began = asyncio.get_running_loop().time()
        node = await ask(work_s)
        return node, asyncio.get_running_loop().time() - began

    rng, calls = Random(1), []
    for _ in range(round(per_s * seconds)):
        calls.append(caller.run(timed))
        await asyncio.sleep(rng.expovariate(per_s))
    return await asyncio.gather(*calls)


@pytest.mark.slow
@promise("pools", "fewest-open-calls")
@pytest.mark.parametrize("handle", [Model, Interface])
@pytest.mark.parametrize("work_s", [0.02, 1])
@story
async def test_a_zone_keeps_a_light_load_and_an_overload_costs_no_latency(world, handle, work_s):
    caller, (one, two, *_), _ = await labelled_fleet(world, NEAR, NEAR, FAR, FAR, server=Model)
    capacity = 2 * 4 / work_s

    async def load(address, share):
        return await poisson_load(caller, handle.at(address).ask, share * capacity, 300 / share / capacity, work_s)

    light = [node for node, _ in await load(pool(prefer=NEAR), 0.3)]
    assert light.count(one.name) + light.count(two.name) >= 0.95 * len(light)
    assert min(light.count(one.name), light.count(two.name)) >= 0.35 * len(light)
    medians = [statistics.median(s for _, s in await load(address, 1.5)) for address in (pool(prefer=NEAR), POOL)]
    assert medians[0] <= 1.1 * medians[1]


@story
async def test_the_calls_of_all_addresses_fill_a_zone(world):
    caller, (near, far), _ = await labelled_fleet(world, NEAR, FAR, server=Model)
    preferring = Model.at(pool(prefer=NEAR))
    assert await caller.run(preferring.ask, 0) == near.name
    for _ in range(3):
        caller.run(call, pool(where=NEAR), (Atom("ask"), 1))
    began = world.now
    assert await asyncio.gather(*(caller.run(preferring.ask, 0) for _ in range(2))) == [near.name, far.name]
    assert world.now - began < 0.02  # without a move


@promise("pools", "calls-move")
@story
async def test_a_call_that_waits_behind_others_moves_within_its_zone_if_it_can(world):
    caller, (busy, near, *far), _ = await labelled_fleet(world, NEAR, NEAR, FAR, FAR)
    await asyncio.gather(*(caller.run(call, POOL, 0.1) for _ in range(4)))  # It connects to all.
    await busy.run(cast, pid_on(busy), 100)
    assert {await caller.run(call, pool(prefer=NEAR), 0) for _ in range(10)} == {near.name}
    await near.run(cast, pid_on(near), 100)
    assert await caller.run(call, pool(prefer=NEAR), 0) in [host.name for host in far]


@promise("pools", "failures")
@story
async def test_a_preferred_instance_keeps_its_calls_after_one_exception_but_not_after_many(world):
    caller, (near, far), log = await labelled_fleet(world, NEAR, FAR)
    address = pool(prefer=NEAR)
    assert await failures([caller.run(call, address, "raise")])
    assert await caller.run(call, address, 0) == near.name
    for _ in range(3):
        assert await failures([caller.run(call, address, "raise")])
    assert {node for node, _ in log} == {near.name}
    assert await caller.run(call, address, 0) == far.name
    await asyncio.sleep(6)
    assert await caller.run(call, address, 0) == near.name


@promise("pools", "rolling-update")
@story
async def test_calls_go_on_in_another_zone_while_their_own_stops(world):
    caller, (near, far), _ = await labelled_fleet(world, NEAR, FAR, server=Model)
    load = asyncio.create_task(poisson_load(caller, Model.at(pool(prefer=NEAR)).ask, 20, 3, 0.05))
    await asyncio.sleep(1)
    await near.stop()
    assert {node for node, _ in await load} == {near.name, far.name}
