"""Calls that move between instances, with and without faults. ``TEST_SEEDS=200`` runs more random schedules."""

import asyncio
import os
from collections import Counter
from contextlib import suppress

import pytest

from barrel_p2p import Atom, CallError, GenServer, Refused, call, cast, method, monitor, send, via
from barrel_p2p.pools import wire
from barrel_p2p.testing.world import World
from harness.pools import POOL, Worker, failures, fleet, pid_on, series, traffic
from harness.stories import story

FIRST = int(os.environ.get("TEST_FIRST_SEED", "1"))
SEEDS = range(FIRST, FIRST + int(os.environ.get("TEST_SEEDS", "2")))


class Numbered(GenServer):
    async def init(self, handled):
        self.handled = handled

    @method
    async def plain(self, number, seconds):
        self.handled[number] += 1
        await asyncio.sleep(seconds)
        return number

    @method(max_concurrency=2, cancellable=True)
    async def limited(self, number, seconds):
        return await self.plain(number, 4 * seconds)

    @method(max_concurrency=1)
    async def items(self, number, seconds):
        yield await self.plain(number, seconds)


def tap(world):
    """Return a list that gets the packets with messages of the pools' protocol."""
    packets = []
    world.links.tap = lambda _, __, data: wire.SERVICE.encode() in data and packets.append(data)
    return packets


async def disturb(world, callers, workers):
    for _ in range(6):
        await asyncio.sleep(world.rng.uniform(0.5, 3))
        worker = world.rng.choice(workers)
        match world.rng.choice(["restart", "kill", "cut", "block"]):
            case "restart":
                await worker.restart()
            case "kill":
                worker.kill()
                await worker.restart()
            case "cut":
                world.cut(world.rng.choice(callers), worker, one_way=world.rng.random() < 0.5)
            case "block":
                world.rng.choice(callers + workers).block(world.rng.choice([0.1, 2, 14]))
    await asyncio.sleep(world.rng.uniform(0, 15))
    world.heal()


async def ask(rng, number, address):
    handle = Numbered.at(address, timeout=rng.choice([1, 5, None]))
    seconds = rng.expovariate(3)
    with suppress(CallError, TimeoutError):
        async with asyncio.timeout(rng.choice([rng.random(), None, None])):
            if number % 3 == 0:
                assert await handle.plain(number, seconds) == number
            elif number % 3 == 1:
                assert await handle.limited(number, seconds=seconds) == number
            else:
                assert [item async for item in handle.items(number, seconds)] == [number]


@pytest.mark.slow
@pytest.mark.parametrize("is_choosy", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_no_request_is_handled_twice_and_every_call_ends(seed, is_choosy):
    by_version = {1: Counter(), 2: Counter()}
    versions = {}  # that the requests have asked for

    def app(node):
        name = "own" if node is None else node.name.partition("@")[0]
        meta = {"version": 2 if name in ("a", "b") else 1, "zone": name in ("a", "c")}
        return Numbered.start(by_version[meta["version"]], name=via("pool", "work", meta=meta))

    def address(rng, number):
        if not is_choosy:
            return POOL
        where = rng.choice([{}, {"version": 1}, {"version": 2}])
        versions[number] = where.get("version")
        return via("pool", "work", where=where, prefer=rng.choice([None, {"zone": True}, {"zone": False}]))

    async def play(world):
        callers = await world.cluster(2)
        await callers[0].run(app, None)
        workers = [await world.start(name, app, contact_nodes=[each.name for each in callers]) for name in "abc"]
        await asyncio.sleep(3)
        packets = tap(world)
        faults = asyncio.create_task(disturb(world, callers, workers))
        calls = []
        for number in range(240):
            calls.append(world.rng.choice(callers).run(ask, world.rng, number, address(world.rng, number)))
            await asyncio.sleep(world.rng.expovariate(15))
        await asyncio.wait_for(asyncio.gather(faults, *calls), 300)
        assert max((by_version[1] + by_version[2]).values()) == 1
        assert all(versions.get(number) in (None, version) for version, runs in by_version.items() for number in runs)
        assert any(wire.WITHDRAW.encode() in packet for packet in packets)

        await asyncio.sleep(15)
        packets.clear()
        await asyncio.sleep(2)
        assert not packets
        assert all(series(host, "process.mailbox.messages") == {(): 0} for host in callers + workers)
        assert not await failures([callers[1].run(Numbered.at(POOL).limited, -1, 0.1) for _ in range(8)])

    World(seed).play(play)


@pytest.mark.slow
@story
async def test_quick_calls_cause_no_further_message_and_waiting_causes_no_more_over_time(world):
    caller, _, _ = await fleet(world, 2)
    await asyncio.sleep(5)
    packets = tap(world)
    assert not await failures(await traffic(caller, 50, 1, work_s=0)) and not packets
    calls = [caller.run(call, POOL, 20, None) for _ in range(3)]
    await asyncio.sleep(1)
    count = len(packets)
    await asyncio.sleep(18)
    assert 0 < count == len(packets) and not await failures(calls)


@story
async def test_a_call_moves_to_an_instance_that_its_caller_has_never_dialled(world):
    seed, (hung,), log = await fleet(world, 1)
    caller = await world.client(contact_nodes=[seed.name])
    await hung.run(cast, pid_on(hung), 1000)
    waiting = caller.run(call, POOL, 0, 30)
    added = await world.start("added", contact_nodes=[seed.name])
    await asyncio.sleep(2)
    assert added.name not in caller.node.nodes()
    await added.run(Worker.start, added.node, log, name=POOL)
    assert await waiting == added.name


@pytest.mark.slow
@pytest.mark.parametrize("is_local", [False, True])
@story
async def test_a_call_of_a_new_method_finds_an_instance_that_has_it(world, is_local):
    class Old(GenServer):
        @method
        async def relay(self):
            handled["relay"] += 1
            raise Refused("Old has no @method 'relay'")

    class New(Numbered, Old):
        pass

    async def read(number):
        return [item async for item in New.at(POOL).items(number, 0)]

    handled = Counter()
    other, old, new = await world.cluster(3)
    caller = old if is_local else other
    await old.run(Old.start, name=POOL)
    with pytest.raises(Refused, match="has no @method 'plain'"):
        await caller.run(New.at(POOL).plain, 0, 0)
    await new.run(New.start, handled, name=POOL)
    await asyncio.sleep(2)
    assert not await failures([caller.run(New.at(POOL).plain, number, 0.1) for number in range(10)])
    assert not await failures([caller.run(read, number) for number in range(10, 20)])
    assert await failures([caller.run(New.at(POOL).relay)])
    assert list(handled.values()) == [1] * 21


@story
async def test_an_instance_without_any_handler_passes_its_calls_on(world):
    caller, new = await world.cluster(2)
    await caller.run(GenServer.start, name=POOL)
    plain = Numbered.at(POOL).plain
    with pytest.raises(Refused, match="has no @method 'plain'"):
        await caller.run(plain, 0, seconds=0)
    await new.run(Numbered.start, Counter(), name=POOL)
    await asyncio.sleep(2)
    assert not await failures([caller.run(plain, number, 0.1) for number in range(10)])


@pytest.mark.slow
@story
async def test_a_move_earns_a_failing_instance_no_traffic(world):
    class Broken(GenServer):
        async def handle_call(self, request, from_):
            raise ConnectionError

    async def keep_calling():
        return sum([len(await failures([caller.run(call, POOL, 0.2)])) for _ in range(50)])

    caller, _, _ = await fleet(world, 1)
    await caller.run(Broken.start, name=POOL)
    assert sum(await asyncio.gather(*(keep_calling() for _ in range(4)))) <= 40  # five in five seconds


@story
async def test_the_hung_source_of_a_move_stays_avoided_after_an_exception_elsewhere(world):
    caller, (hung, _), _ = await fleet(world, 2)
    await hung.run(cast, pid_on(hung), 1000)
    assert not await failures([caller.run(call, POOL, 0.1) for _ in range(2)])
    assert await failures([caller.run(call, POOL, "raise")])
    assert not await failures([caller.run(call, POOL, 0.1) for _ in range(10)])
    assert series(hung, "process.mailbox.longest") == {(): 1}  # the probe


@pytest.mark.slow
@story
async def test_malformed_messages_change_nothing(world):
    caller, (worker,), log = await fleet(world, 1)
    calls = [caller.run(call, POOL, 1) for _ in range(3)]
    await asyncio.sleep(0.5)

    def talk_nonsense(node):
        ref = monitor(pid_on(worker))
        for what in (
            "ask",
            "waits",
            "begun",
            "want",
            "cancel",
            "free",
            "withdraw",
            "lacks",
            "limits?",
            "limits",
            "other",
        ):
            for body in 1, ref, Atom("x"), [[]], [ref], [(ref, 1.0), (ref, "x")], {}:
                send((wire.SERVICE, node), (Atom(what), pid_on(worker), body))
                send((wire.SERVICE, node), (Atom(what), body, body))

    await caller.run(talk_nonsense, worker.name)
    await worker.run(talk_nonsense, caller.name)
    assert not await failures(calls) and len(log) == 3
    assert not [line for line in world.log if line.level >= 40]


@pytest.mark.slow
@story
async def test_a_waiting_call_does_not_lose_each_free_instance_to_callers_that_keep_calls_open(world):
    caller, _, _ = await fleet(world, 6)

    async def keep_calling():
        while True:
            await call(POOL, 0.25)

    for _ in range(6):
        caller.run(keep_calling)
        await asyncio.sleep(0.04)
    calls = []
    for _ in range(50):
        calls.append(caller.run(call, POOL, 0.05, 0.8))
        await asyncio.sleep(0.17)
    assert not await failures(calls)
