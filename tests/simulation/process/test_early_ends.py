"""A process ends while it starts another, or while its timers run. Others learn of it as they would in OTP."""

import asyncio
from functools import partial

import pytest

from barrel_p2p import (
    ChildSpec,
    DynamicSupervisor,
    GenServer,
    StartError,
    Supervisor,
    cancel_timer,
    exit,
    is_alive,
    monitor,
    process_flag,
    receive,
    self_pid,
    send_after,
    spawn,
    spawn_link,
    spawn_monitor,
)
from harness.internals import runtime_of
from harness.logs import warnings_of
from harness.stories import story


class Part(GenServer):
    async def init(self, ends, label, seconds=0):
        process_flag("trap_exit", True)
        self.ends = ends
        self.label = label
        await asyncio.sleep(seconds)

    async def terminate(self, reason):
        await asyncio.sleep(0.1)
        self.ends.append((self.label, reason))


class WaitsInInit(GenServer):
    async def init(self):
        process_flag("trap_exit", True)
        await asyncio.Future()


class WaitsInStart(GenServer):
    @classmethod
    async def start_link(cls):
        await asyncio.Future()


@pytest.mark.parametrize("start", [WaitsInInit, WaitsInStart, WaitsInStart.start_link])
@story
async def test_a_stop_gives_a_start_five_seconds_and_then_ends_the_tree_in_order(world, start):
    ends = []
    database, writer, cache = (ChildSpec(label, (Part, (ends, label))) for label in ("database", "writer", "cache"))
    inner = ChildSpec("inner", (Supervisor, ([writer, cache, ChildSpec("orders", start)],)))
    host = await world.start("a")
    await host.run(spawn, Supervisor.start_link, [database, inner])
    await asyncio.sleep(60)
    began = world.now

    await host.stop()

    assert 5 <= world.now - began < 6
    assert ends == [("cache", "shutdown"), ("writer", "shutdown"), ("database", "shutdown")]


@story
async def test_a_start_that_begins_late_in_a_stop_has_five_seconds_of_its_own(world):
    ends = []

    class Flusher(Part):
        async def terminate(self, reason):
            await asyncio.sleep(10)
            with pytest.raises(StartError):
                await DynamicSupervisor.start_child("jobs", WaitsInStart)
            await DynamicSupervisor.start_child("jobs", Part, ends, "upload", 4)

    async def program():
        jobs = ChildSpec("jobs", DynamicSupervisor, name="jobs")
        await Supervisor.start_link([jobs, ChildSpec("flusher", (Flusher, (ends, "flusher")), shutdown=30)])
        await receive()

    host = await world.start("a")
    await host.run(spawn, program)
    await asyncio.sleep(1)
    await host.stop()
    assert ends == [("upload", "shutdown")]


@story
async def test_a_tree_whose_starter_ends_during_its_start_stops_in_order(world):
    ends = []
    parts = [ChildSpec(label, (Part, (ends, label, 1))) for label in ("database", "writer", "cache")]

    async def program():
        starter = spawn(Supervisor.start_link, parts)
        await asyncio.sleep(2.5)
        exit(starter, "shutdown")
        await asyncio.sleep(5)

    await (await world.start("a")).run(program)
    assert ends == [("cache", "shutdown"), ("writer", "shutdown"), ("database", "shutdown")]


@pytest.mark.parametrize("is_cancelled", [False, True])
@story
async def test_a_server_without_a_link_outlives_its_starter_but_not_a_cancelled_start(world, is_cancelled):
    servers = []

    class Slow(GenServer):
        async def init(self):
            servers.append(self_pid())
            await asyncio.sleep(2)

    async def starter():
        async with asyncio.timeout(0.5 if is_cancelled else None):
            await Slow.start()

    async def program():
        pid = spawn(starter)
        await asyncio.sleep(1)
        exit(pid, "kill")
        await asyncio.sleep(5)
        assert is_alive(servers[0]) != is_cancelled

    await (await world.start("a")).run(program)


@story
async def test_a_crash_of_init_is_logged_if_no_starter_is_left_to_get_it(world):
    class Broken(GenServer):
        async def init(self):
            await asyncio.sleep(2)
            raise ValueError("no such table")

    async def program():
        starter = spawn(Broken.start)
        await asyncio.sleep(1)
        exit(starter, "kill")
        await asyncio.sleep(5)

    await (await world.start("a")).run(program)
    (text,) = [line.text for line in warnings_of(world)]
    assert "no such table" in text


@pytest.mark.parametrize("reason", ["normal", "crash"])
@story
async def test_a_parent_that_ends_before_the_reply_signals_its_real_reason_and_leaves_no_monitor(world, reason):
    signals = []

    async def worker():
        process_flag("trap_exit", True)
        while True:
            signals.append((await receive())[2])

    async def parent(node):
        spawn_link("jobs:worker", node=node)
        spawn_monitor("jobs:worker", node=node).close()
        exit(reason)

    ann, bob = await world.cluster(2, lambda node: node.export(worker, module="jobs"))
    await asyncio.sleep(3)
    bonds = runtime_of(bob.node).count_links_and_monitors(ann.name)
    await ann.run(spawn, parent, bob.name)
    await asyncio.sleep(3)
    assert signals == [reason]
    assert runtime_of(bob.node).count_links_and_monitors(ann.name) == bonds


@story
async def test_a_timer_ends_with_the_process_that_it_would_send_to(world):
    host = await world.start("a")

    async def program():
        session = spawn(receive, name="session")
        for_name = send_after(3600, "session", "expired")
        timers = len(runtime_of(host.node).timers)
        for_pid = send_after(3600, session, "expired")
        monitor(session)
        exit(session, "kill")
        await receive()
        too_late = send_after(3600, session, "expired")
        assert len(runtime_of(host.node).timers) == timers
        assert cancel_timer(for_pid) is cancel_timer(too_late) is None
        assert cancel_timer(for_name) is not None

    await host.run(program)


@pytest.mark.parametrize("traps_exits", [False, True])
@story
async def test_a_child_on_another_node_gets_its_shutdown(world, traps_exits):
    flushed = []

    async def worker():
        process_flag("trap_exit", traps_exits)
        try:
            await receive()
        finally:
            await asyncio.sleep(8)
            flushed.append(True)

    ann, bob = await world.cluster(2, lambda node: node.export(worker, module="jobs"))

    class Remote:
        @classmethod
        async def start_link(cls):
            return await spawn_link("jobs:worker", node=bob.name)

    async def program():
        supervisor = await Supervisor.start_link([ChildSpec("worker", Remote.start_link, shutdown=30)])
        await asyncio.sleep(1)
        await Supervisor.stop(supervisor)

    await ann.run(program)
    assert flushed and not warnings_of(world, "is cut off")


@pytest.mark.parametrize("is_wrapped", [False, True])
@story
async def test_a_method_that_is_meant_as_a_child_gets_a_warning_with_the_remedy(world, is_wrapped):
    class Chat:
        async def listen(self):
            await asyncio.sleep(3600)

    async def program():
        supervisor = await DynamicSupervisor.start_link()
        spawn(DynamicSupervisor.start_child, supervisor, partial(Chat().listen) if is_wrapped else Chat().listen)
        await asyncio.sleep(10)
        exit(supervisor, "kill")

    host = await world.start("a")
    await host.run(spawn, program)
    await asyncio.sleep(11)
    assert sum("functools.partial" in line.text for line in warnings_of(world, "Chat.listen")) == (not is_wrapped)
