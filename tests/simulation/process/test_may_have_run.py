"""``CallError.may_have_run`` is False only if no handler has begun with any attempt of the call, and none will.

Handlers record their runs, which is the oracle. ``make sim-seeds`` makes over 20,000 random calls.
"""

import asyncio
import pickle
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from random import Random

import pytest

import barrel_p2p as bp
from barrel_p2p import CallError, CallTimeout, NodeDown, NoProc, Overloaded, Refused, global_, method, via
from barrel_p2p.testing.world import World, connection
from barrel_p2p.testing.world.host import Killed
from harness.samples import seeds
from harness.stories import story

POOL = via("pool", "desks")
LARGE = 300_000
ACTS = ["answer"] * 6 + ["work"] * 3 + ["linger", "crash", "call nobody", "refuse", "stop"]


@pytest.fixture
def runs(monkeypatch):
    monkeypatch.setattr(connection, "WINDOW", LARGE)
    yield RUNS
    RUNS.clear()


RUNS = set()  # the numbers of the calls whose handler has begun


async def handle(number, act="answer", data=b""):
    RUNS.add(number)
    await asyncio.sleep({"work": 0.3, "linger": 6}.get(act, 0))
    match act:
        case "crash":
            raise RuntimeError("as ordered")
        case "call nobody":
            await bp.call("nobody", 1)
        case "refuse":
            raise Refused("as ordered")
        case "stop":
            bp.exit("noproc")


class Desk(bp.GenServer):
    async def init(self, key=None, state=None):
        if key == "broken":
            raise RuntimeError("as ordered")

    async def handle_call(self, request, from_):
        await handle(*request)

    @method
    async def once(self, number, act="answer", data=b""):
        await handle(number, act)

    @method(hedged=True)
    async def again(self, number, act="answer", data=b""):
        await handle(number, act)

    @method
    async def items(self, number, act="answer", data=b""):
        await handle(number, act)
        yield 1


class Account(Desk, bp.Entity):
    kind = "account"

    @method(atomic=True)
    async def pay(self, number, act="answer", data=b""):
        await handle(number, act)
        await self.save(number)


async def keep_serving(name, pause):
    """The name is free for a while after each crash."""
    while True:
        with suppress(bp.StartError):
            _, ref = await Desk.start_monitor(name=name)
            await bp.receive(lambda message, ref=ref: message[1] == ref)
        await asyncio.sleep(pause)


async def app(node):
    node.entities.register(Account)
    node.export(handle, module="desk")
    for name in "desk", POOL, via("registry", "desk"), global_("desk"):
        bp.spawn(keep_serving, name, 0.4)


async def read(items):
    return [item async for item in items]


def ways_to_call(node, peer, pid, key, timeout):
    """Each takes the arguments of ``handle``."""

    def at(address):
        return Desk.at(address, timeout=timeout)

    account = Account.ref(key, timeout=timeout)
    return {
        "pid": at(pid).once,
        "name": at(("desk", peer)).once,
        "request": lambda *request: bp.receive_response(bp.send_request(("desk", peer), request), timeout),
        "request to a pid": lambda *request: bp.receive_response(bp.send_request(pid, request), timeout),
        "registry": at(via("registry", "desk")).once,
        "global": at(global_("desk")).once,
        "pool": at(POOL).once,
        "hedged": at(POOL).again,
        "items": lambda *request: read(at(("desk", peer)).items(*request)),
        "items of a pool": lambda *request: read(at(POOL).items(*request)),
        "entity": account.once,
        "atomic": account.pay,
        "rpc": lambda *request: node.rpc(peer, "desk", "handle", request, timeout),
    }


async def break_things(world, hosts, rng):
    while True:
        await asyncio.sleep(rng.uniform(0.5, 3))
        host, other = rng.sample(hosts, 2)
        match rng.choice(["kill", "power_off", "stop", "block", "freeze", "cut", "slow", "heal", "disconnect"]):
            case _ if not host.running:
                await host.restart()
            case "kill" | "power_off" as end:
                getattr(host, end)()
                await asyncio.sleep(rng.uniform(0, 4))
                await host.restart()
            case "stop":
                await host.stop()
            case "block" | "freeze" as pause:
                getattr(host, pause)(rng.uniform(1, 12))
            case "cut":
                world.cut(host, other, one_way=rng.random() < 0.5)
            case "slow":
                world.link(host, other).bandwidth = LARGE
            case "disconnect":
                host.run(host.node.disconnect, other.name)
            case "heal":
                world.heal()


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, for_release=34))
def test_random_calls_under_faults(seed, runs):
    rng = Random(seed)
    numbers = count()
    not_run = {}  # the way and the error of each call, by its number
    outcomes = Counter()
    pids = []

    async def call(node, peer):
        pids.append(bp.whereis("desk") or pids[-1])
        key = rng.choice(["broken", *range(5)])
        ways = ways_to_call(node, peer, rng.choice(pids[-20:]), key, rng.choice([0.05, 0.5, 2, 15]))
        way, number = rng.choice(list(ways)), next(numbers)
        try:
            await ways[way](number, rng.choice(ACTS), bytes(rng.choice([0, 0, 0, LARGE])))
            assert number in runs
            outcomes["answered"] += 1
        except CallError as error:
            outcomes[error.may_have_run] += 1
            if not error.may_have_run:
                not_run[number] = way, repr(error)
        except bp.RemoteError:
            assert way == "rpc"

    async def play(world):
        hosts = await world.cluster(6, app, active_size=3, send_high_water=LARGE // 2)
        await asyncio.sleep(12)
        pids.append(await hosts[0].run(bp.whereis, "desk"))
        faults = asyncio.create_task(break_things(world, hosts, rng))
        calls = []
        while len(calls) < 600:
            await asyncio.sleep(rng.uniform(0, 0.6))
            caller, peer = rng.choice(hosts), rng.choice(hosts)
            for _ in range(rng.choice([1, 1, 2, 20]) if caller.running else 0):
                calls.append(caller.run(call, caller.node, peer.name))
        assert not faults.done()
        faults.cancel()
        world.heal()
        async with asyncio.timeout(600):
            errors = [error for error in await asyncio.gather(*calls, return_exceptions=True) if error]
        assert [error for error in errors if not isinstance(error, (Killed, asyncio.CancelledError, bp.Exit))] == []
        await asyncio.sleep(120)  # for the requests that are still under way

    World(seed).play(play)
    assert {number: call for number, call in not_run.items() if number in runs} == {}
    assert outcomes.keys() == {"answered", True, False}


async def failure_of(calling):
    with pytest.raises(CallError) as raised:
        await calling
    return type(raised.value), raised.value.may_have_run


@pytest.mark.slow
@story
async def test_each_cause(world, runs):
    async def program(node):
        here, there = await Desk.start(), await Desk.start(node=node)
        await bp.stop(here)
        for address in "nobody", here, ("nobody", peer.name), dead, via("pool", "none"), global_("nobody"):
            assert await failure_of(Desk.at(address).once(0)) == (NoProc, False)
        assert await failure_of(bp.send_request(dead, [0])) == (NoProc, False)
        assert await failure_of(read(Desk.at(dead).items(0))) == (NoProc, False)
        assert await failure_of(Desk.at(("desk", gone.name)).once(0)) == (NodeDown, False)
        assert await failure_of(node.rpc(gone.name, "desk", "handle", [0])) == (NodeDown, False)
        assert await failure_of(Account.ref("broken").once(0)) == (CallError, False)
        assert await failure_of(Account.ref("broken").pay(0)) == (CallError, False)
        assert 0 not in runs
        assert await failure_of(Desk.at(there).once(1, "refuse")) == (Refused, True)
        assert await failure_of(Desk.at(there).once(1, "stop")) == (NoProc, True)
        assert await failure_of(Desk.at(POOL).once(1, "call nobody")) in [(CallError, True), (NoProc, True)]
        assert await failure_of(Account.ref("ann").pay(1, "crash")) == (CallError, True)
        assert await failure_of(Desk.at(("desk", peer.name), timeout=1).once(1, "linger")) == (CallTimeout, True)

    caller, peer, gone = await world.cluster(3, app)
    dead = await peer.run(Desk.start)
    await peer.run(bp.stop, dead)
    await asyncio.sleep(12)
    await gone.stop()
    await caller.run(program, caller.node)


@story
async def test_a_request_that_follows_its_monitor_to_an_unknown_name_is_in_doubt(world):
    """On real nodes, a server that starts at this error gets a request that is still under way."""
    caller, peer = await world.cluster(2)
    assert await caller.run(lambda: failure_of(bp.send_request(("desk", peer.name), [1]))) == (NoProc, True)


@story
async def test_a_pool_at_a_busy_connection_raises_overloaded(world, runs):
    async def program():
        desks = Desk.at(POOL, timeout=1)
        await desks.once(0)
        worker.freeze(8)
        return await asyncio.gather(*(failure_of(desks.once(number, data=bytes(LARGE))) for number in range(1, 9)))

    caller, worker = await world.cluster(2, send_high_water=LARGE // 2)
    await worker.run(Desk.start, name=POOL)
    await asyncio.sleep(1)
    failures = await caller.run(program)
    assert set(failures) == {(CallTimeout, True), (Overloaded, False)}


@story
async def test_a_lost_attempt_counts_although_the_last_one_finds_nobody(world, runs):
    caller, worker = await world.cluster(2)
    await worker.run(Desk.start, name=POOL)
    await asyncio.sleep(1)
    calling = caller.run(lambda: failure_of(Desk.at(POOL, timeout=60).again(1, "linger")))
    await world.until(lambda: runs)
    worker.kill()
    assert await calling == (NodeDown, True)


@story
async def test_the_attribute_survives_a_pickle_and_stays_out_of_a_refusal(world):
    @dataclass(frozen=True)
    class SoldOut(Refused):
        seat: str

    class Seats(bp.GenServer):
        @method
        async def book(self):
            raise SoldOut("12A")

    async def program():
        with pytest.raises(NoProc) as unknown:
            await bp.call("nobody", 1)
        assert pickle.loads(pickle.dumps(unknown.value)).may_have_run is False
        await Seats.start(name=POOL)
        with pytest.raises(SoldOut) as refused:
            await Seats.at(POOL).book()
        assert refused.value.may_have_run and "may_have_run" not in vars(refused.value)

    await (await world.start("a")).run(program)


@pytest.mark.parametrize("options", [{}, {"frozen": True}, {"slots": True}], ids=str)
@pytest.mark.parametrize("base", [CallError, NoProc, Refused])
def test_a_dataclass_keeps_its_own_field_of_that_name(base, options):
    @dataclass(**options)
    class Failed(base):
        may_have_run: bool
        order: int

    assert Failed(False, 7).may_have_run is False
    assert base("gone").may_have_run is True
