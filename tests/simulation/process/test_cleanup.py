"""Cleanup runs within the time of its process. Where it is cut off, the log names the place."""

import asyncio
from contextlib import suppress

import pytest

from barrel_p2p import (
    CallTimeout,
    ChildSpec,
    DynamicSupervisor,
    GenServer,
    NoProc,
    Supervisor,
    cast_method,
    exit,
    global_,
    is_alive,
    method,
    monitor,
    receive,
    self_pid,
    spawn_link,
    spawn_monitor,
    stop,
    via,
    whereis,
)
from harness.logs import warnings_of
from harness.stories import story

WORKERS = via("pool", "workers")


class Worker(GenServer):
    async def init(self, returned):
        self.returned = returned

    @method(concurrent=True)
    async def render(self, cleanup_s):
        try:
            await asyncio.sleep(1000)
        finally:
            await asyncio.sleep(cleanup_s)
            self.returned.append(cleanup_s)


async def abandon_job(cleanup_s):
    with suppress(CallTimeout):
        await Worker.at(WORKERS, timeout=1).render(cleanup_s)


@pytest.mark.parametrize(("cleanup_s", "shutdown", "is_cut"), [(4, 5, False), (20, 30, False), (20, 5, True)])
@story
async def test_a_concurrent_call_has_the_shutdown_of_its_server_to_clean_up(world, cleanup_s, shutdown, is_cut):
    returned = []

    async def program():
        child = ChildSpec("worker", (Worker, (returned,)), name=WORKERS, shutdown=shutdown)
        supervisor = await Supervisor.start_link([child])
        await abandon_job(cleanup_s)
        await stop(supervisor)

    (host,) = await world.cluster(1)
    await host.run(program)
    assert returned == ([] if is_cut else [cleanup_s])
    assert bool(warnings_of(world, "in Worker.render")) == is_cut


@story
async def test_a_pool_offers_no_server_that_waits_for_a_cleanup(world):
    async def program():
        pid = await Worker.start([], name=WORKERS)
        await abandon_job(3)
        monitor(pid)
        exit(pid, "shutdown")
        with pytest.raises(TimeoutError):
            await receive(timeout=1)
        assert not host.node.registry.lookup("workers")

    (host,) = await world.cluster(1)
    await host.run(program)


@pytest.mark.slow
@pytest.mark.parametrize("name", [WORKERS, via("registry", "worker"), via("global", "worker")])
@story
async def test_a_successor_starts_after_the_cleanup(world, name):
    steps = []

    class Listener(GenServer):
        async def init(self):
            steps.append("open")
            yield
            await asyncio.sleep(2)
            steps.append("close")

    async def program():
        exit(await Listener.start(name=name), "shutdown")
        await asyncio.sleep(1)
        await Listener.start(name=name)
        assert steps == ["open", "close", "open"]

    (host,) = await world.cluster(1)
    await host.run(program)


@story
async def test_a_killed_process_passes_only_awaits_that_need_no_wait(world):
    passed = []

    async def worker():
        try:
            await receive()
        finally:
            for seconds in 0, 0, 1:
                await asyncio.sleep(seconds)
                passed.append(seconds)

    async def spinner():
        try:
            await receive()
        finally:
            while True:  # noqa: ASYNC110
                await asyncio.sleep(0)

    async def program():
        for function in worker, spinner:
            pid, _ = spawn_monitor(function)
            await asyncio.sleep(1)
            exit(pid, "kill")
            await receive(timeout=0.1)

    (host,) = await world.cluster(1)
    await host.run(program)
    assert passed == [0, 0] and not warnings_of(world, "process")


@pytest.mark.slow
@pytest.mark.parametrize("swallows", [True, False])
@story
async def test_a_block_that_outlives_its_lock_is_logged(world, swallows):
    async def bill():
        async with holder.node.election.lock("billing", quorum=2, timeout=None):
            world.partition([holder], others)
            with suppress(asyncio.CancelledError if swallows else ()):
                await asyncio.sleep(1000)
            await asyncio.sleep(30)

    holder, *others = await world.cluster(3)
    await asyncio.gather(holder.run(bill), asyncio.sleep(100), return_exceptions=True)
    lines = [line.text for line in warnings_of(world, "its block still runs")]
    assert len(lines) == swallows
    assert all("'billing'" in line and line.endswith(".bill") for line in lines)


@story
async def test_a_cancelled_spawn_link_leaves_neither_link_nor_child(world):
    children = []

    async def job():
        children.append(self_pid())
        await receive()

    async def dispatch():
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await spawn_link("jobs:job", node=worker.name)
        await asyncio.sleep(5)

    web, worker = await world.cluster(2)
    worker.node.export(job, module="jobs")
    worker.block(2)
    await web.run(dispatch)
    assert not await worker.run(is_alive, *children)


class Room(GenServer):
    @method(concurrent=True)
    async def visit(self, cleanup):
        try:
            await asyncio.sleep(1000)
        finally:
            await cleanup()

    @method
    async def leave(self): ...


@pytest.mark.parametrize(
    ("end", "called"),
    [
        ("signal", "itself"),
        ("stop", "itself"),
        ("shutdown", "itself"),
        ("shutdown", "parent"),
        ("shutdown", "root"),
        ("terminate_child", "parent"),
    ],
)
@story
async def test_a_cleanup_does_not_wait_for_a_server_that_waits_for_it(world, end, called):
    cleaned = asyncio.Event()

    async def cleanup():
        await Room.at("bystander").leave()
        with pytest.raises(NoProc, match="takes no call from this cleanup"):
            await (Room.at(self_pid()).leave() if called == "itself" else Supervisor.which_children(called))
        cleaned.set()

    async def program():
        await Room.start(name="bystander")
        parent = ChildSpec("parent", (Supervisor, ([ChildSpec("room", Room, name="room")],)), name="parent")
        await Supervisor.start_link([parent], name="root")
        cast_method(Room.at("room").visit, cleanup)
        await asyncio.sleep(1)
        async with asyncio.timeout(1):
            if end == "signal":
                exit(whereis("room"), "lost_connection")
            elif end == "terminate_child":
                await Supervisor.terminate_child("parent", "room")
            else:
                await stop("room" if end == "stop" else "root")
            await cleaned.wait()

    (host,) = await world.cluster(1)
    await host.run(program)


@pytest.mark.parametrize("name", ["parent", via("registry", "parent"), global_("parent")], ids=repr)
@pytest.mark.parametrize("kind", [Supervisor, DynamicSupervisor])
@story
async def test_a_cleanup_ends_its_sibling_without_waiting(world, kind, name):
    cleaned = asyncio.Event()

    def child(id):
        return id if kind is Supervisor else whereis(id)

    class Recorded(GenServer):
        async def init(self):
            yield
            await kind.terminate_child(name, child("recorder"))
            cleaned.set()

    async def program():
        await (Supervisor.start_link([], name=name) if kind is Supervisor else kind.start_link(name=name))
        monitor(await kind.start_child(name, ChildSpec("recorder", Room, name="recorder")))
        await kind.start_child(name, ChildSpec("room", Recorded, name="room"))
        async with asyncio.timeout(1):
            await kind.terminate_child(name, child("room"))
            assert (await receive())[-1] == "shutdown"
        assert cleaned.is_set()
        assert (await kind.count_children(name))["active"] == 0

    (host,) = await world.cluster(1)
    await host.run(program)


@story
async def test_a_cleanup_can_leave_a_request_for_its_supervisor_to_a_task(world):
    tasks = []

    class Child(GenServer):
        async def init(self):
            yield
            tasks.append(asyncio.create_task(Supervisor.delete_child("parent", "child")))
            await asyncio.sleep(1)

    async def program():
        await Supervisor.start_link([ChildSpec("child", Child)], name="parent")
        await Supervisor.terminate_child("parent", "child")
        await asyncio.gather(*tasks)
        assert await Supervisor.which_children("parent") == []

    (host,) = await world.cluster(1)
    await host.run(program)


@story
async def test_a_cleanup_that_calls_its_pool_reaches_another_instance(world):
    cleaned = asyncio.Event()

    async def cleanup():
        await Room.at(WORKERS).leave()
        cleaned.set()

    async def program():
        pid = await Room.start(name=WORKERS)
        for _ in range(8):  # Some of them pick the exiting instance.
            cast_method(Room.at(pid).visit, cleanup)
        await asyncio.sleep(3)
        monitor(pid)
        exit(pid, "lost_connection")
        await receive(timeout=1)

    host, other = await world.cluster(2)
    await other.run(lambda: Room.start(name=WORKERS))
    await host.run(program)
    assert cleaned.is_set() and not warnings_of(world, "failed")
