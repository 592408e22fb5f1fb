"""``max_concurrency`` and ``cancellable`` mean the same on plain servers, in pools and on entities."""

import asyncio

import pytest

from barrel_p2p import CallTimeout, Entity, GenServer, cast, method, spawn
from harness.pools import POOL, failures, series
from harness.stories import story

everywhere = pytest.mark.parametrize("where", ["same node", "pid", "pool", "entity"])


class Jobs:
    log = None

    async def work(self, name, seconds):
        self.log.append(name)
        try:
            await asyncio.sleep(seconds)
        except asyncio.CancelledError:
            self.log.append(f"{name} cancelled")
            raise
        return name

    async def handle_cast(self, request):
        pass

    @method
    async def plain(self, name, seconds):
        return await self.work(name, seconds)

    @method(concurrent=True)
    async def unlimited(self, name, seconds):
        return await self.work(name, seconds)

    @method(max_concurrency=2)
    async def limited(self, name, seconds):
        return await self.work(name, seconds)

    @method(cancellable=True)
    async def cancellable(self, name, seconds):
        return await self.work(name, seconds)

    @method(max_concurrency=1, cancellable=True)
    async def both(self, name, seconds):
        return await self.work(name, seconds)

    @method(max_concurrency=1)
    async def items(self, name):
        yield await self.work(name, 1)
        yield await self.work(name, 1)


async def serve(world, where, **attributes):
    """Return the caller, the host of the server, a handle and the log."""
    caller, host = await world.cluster(2)
    log = []
    if where == "entity":
        server = type("Server", (Jobs, Entity), {"kind": "jobs", "log": log})
        await host.run(host.node.entities.register, server)
        await asyncio.sleep(15)
        handle = server.ref("key", timeout=5)
    else:
        server = type("Server", (Jobs, GenServer), {"log": log, **attributes})
        pid = await host.run(server.start, name=POOL if where == "pool" else "jobs")
        handle = server.at(POOL if where == "pool" else pid)
    await caller.run(handle.plain, "started", 0)
    log.clear()
    return host if where == "same node" else caller, host, handle, log


@pytest.mark.slow
@everywhere
@story
async def test_further_calls_wait_in_order_while_other_methods_go_on(world, where):
    caller, host, jobs, log = await serve(world, where)
    calls = [caller.run(jobs.limited, number, seconds=1) for number in range(6)]
    await asyncio.sleep(0.5)
    await caller.run(jobs.plain, "plain", 0)
    assert log == [0, 1, "plain"]
    assert series(host, "process.mailbox.longest") == {(): 4}
    assert await asyncio.gather(*calls) == list(range(6))
    assert log[3:] == [2, 3, 4, 5]

    async def read(name):
        return [item async for item in jobs.items(name)]

    await asyncio.gather(caller.run(read, "a"), caller.run(read, "b"))
    assert log[7:] == ["a", "a", "b", "b"]


@everywhere
@story
async def test_calls_that_expire_or_are_refused_keep_no_place(world, where):
    caller, host, jobs, log = await serve(world, where)
    assert len(await failures([caller.run(jobs.limited, number, 10) for number in range(6)])) == 6
    await asyncio.sleep(2)
    assert series(host, "process.mailbox.longest") == {(): 0}
    wrong = [caller.run(jobs.limited) for _ in range(3)]
    await caller.run(jobs.limited, "next", 0)
    assert len(await failures(wrong)) == 3 and log == [0, 1, "next"]


@everywhere
@story
async def test_only_a_cancellable_method_ends_when_its_caller_leaves(world, where):
    caller, _, jobs, log = await serve(world, where)
    for name in "cancellable", "both", "unlimited", "plain":
        with pytest.raises(CallTimeout):
            await caller.run(getattr(jobs, name), name, 7)
    await asyncio.sleep(3)
    assert log == ["cancellable", "cancellable cancelled", "both", "both cancelled", "unlimited", "plain"]
    assert await caller.run(jobs.both, "again", 1) == "again"


@story
async def test_a_lost_caller_cancels_its_call_and_its_next_one_never_begins(world):
    caller, _, jobs, log = await serve(world, "pid")
    calls = [caller.run(jobs.cancellable, name, 1000) for name in "ab"]
    await asyncio.sleep(1)
    caller.kill()
    await failures(calls)
    await asyncio.sleep(30)
    assert log == ["a", "a cancelled"]


@pytest.mark.parametrize("where", ["pid", "pool"])
@story
async def test_a_graceful_stop_finishes_waiting_calls(world, where):
    caller, host, jobs, _ = await serve(world, where)
    calls = [caller.run(jobs.limited, number, seconds=1) for number in range(8)]
    await asyncio.sleep(0.5)
    await host.stop()
    assert not await failures(calls)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "seconds"), [("limited", 1.5), ("both", 0.75), ("cancellable", 0.75)])
@story
async def test_an_entity_at_double_load_stays_near_its_capacity(world, name, seconds):
    caller, _, jobs, _ = await serve(world, "entity")
    calls = []
    for number in range(160):
        calls.append(caller.run(getattr(jobs, name), number, seconds))
        await asyncio.sleep(0.375)
    await failures(calls)
    assert len(await failures(calls[60:])) <= 57


@pytest.mark.slow
@pytest.mark.parametrize("needed", [0, 4])
@story
async def test_waiting_calls_follow_an_entity_that_moves_unless_an_open_call_needs_them(world, needed):
    class Server(Jobs, Entity):
        kind = "jobs"

        @method(concurrent=True)
        async def watch(self):
            await world.until(lambda: len(self.log) >= needed)

        async def handoff(self):
            self.log.append("moves")

    log = Server.log = []
    hosts = await world.cluster(3, lambda node: node.entities.register(Server))
    caller = await world.client(contact_nodes=[host.name for host in hosts])
    jobs = Server.ref("key", timeout=120)
    calls = [caller.run(jobs.watch), *(caller.run(jobs.limited, number, 4) for number in range(8))]
    await world.until(lambda: len(log) == 2)
    await next(host for host in hosts if host.node.entities.running("jobs")).stop()
    assert not await failures(calls)
    assert log.pop(max(2, needed)) == "moves" and sorted(log) == list(range(8))


@story
async def test_a_crash_begins_no_waiting_call(world):
    caller, _, jobs, log = await serve(world, "pid")
    calls = [caller.run(jobs.both, *each) for each in [("first", 1), ("crashes", "no number"), ("waits", 0)]]
    assert len(await failures(calls)) == 2 and log == ["first", "crashes"]


@story
async def test_a_mailbox_that_drops_counts_waiting_calls(world):
    caller, _, jobs, log = await serve(world, "pid", max_mailbox=3, when_full="drop")
    calls = []
    for number in range(10):
        calls.append(caller.run(jobs.limited, number, 1))
        await asyncio.sleep(0.05)
    assert len(await failures(calls)) == 5 and log == list(range(5))


@story
async def test_waiting_calls_hold_up_the_senders_to_a_full_mailbox(world):
    caller, _, jobs, log = await serve(world, "same node", max_mailbox=4)
    calls = [caller.run(jobs.limited, number, 1) for number in range(6)]
    await asyncio.sleep(0.1)

    async def sender():
        cast("jobs", None)
        await asyncio.sleep(0.01)
        log.append("sender")

    await caller.run(spawn, sender)
    assert not await failures(calls) and log.index("sender") > 2


@pytest.mark.slow
@story
async def test_a_concurrent_method_that_keeps_working_for_nobody_gets_one_warning(world):
    caller, _, jobs, _ = await serve(world, "pid")
    for count, warnings in (15, 0), (15, 0), (50, 1), (50, 1):
        await failures([caller.run(jobs.unlimited, "slow", 6) for _ in range(count)])
        await caller.run(jobs.unlimited, "in time", 2)
        assert str(world.log).count("max_concurrency") == warnings


@pytest.mark.parametrize(
    ("options", "error"),
    [
        *(({"max_concurrency": value}, ValueError) for value in (0, -1, 10_001)),
        *(({"max_concurrency": value}, TypeError) for value in (True, 1.5, "2")),
        ({"cancellable": "no"}, TypeError),
        ({"atomic": True, "cancellable": True}, TypeError),
        ({"atomic": True, "max_concurrency": 1}, TypeError),
    ],
)
def test_a_bad_option_raises_when_the_class_is_defined(options, error):
    with pytest.raises(error, match=next(iter(options))):

        class Server(GenServer):
            @method(**options)
            async def work(self):
                pass
