"""What happens to the names of a process that needs time for its cleanup, and when a child gets its name."""

import asyncio

import pytest

from barrel_p2p import (
    ChildSpec,
    GenServer,
    StartError,
    Supervisor,
    exit,
    global_,
    is_alive,
    receive,
    self_pid,
    spawn,
    unregister,
    via,
    whereis,
)
from harness.logs import warnings_of
from harness.stories import story

cluster_names = pytest.mark.parametrize("name", [global_("job"), via("registry", "job"), via("pool", "job")], ids=repr)


async def tidy(last_step):
    try:
        await receive()
    finally:
        await asyncio.sleep(1)
        last_step()


@pytest.mark.parametrize("unregisters", [False, True])
@story
async def test_a_local_name_is_free_at_once_and_the_cleanup_leaves_the_successor_alone(world, unregisters):
    done = []

    async def program():
        old = spawn(tidy, lambda: done.append(unregister("job")), name="job")
        await asyncio.sleep(0.1)
        exit(old, "shutdown")
        assert not is_alive(old) and whereis("job") is None
        if unregisters:
            unregister("job")
        new = spawn(receive, name="job")
        await asyncio.sleep(2)
        assert done and whereis("job") == new

    await (await world.start("a")).run(program)


@cluster_names
@pytest.mark.parametrize("is_server", [False, True])
@story
async def test_a_start_under_a_cluster_name_waits_for_the_cleanup_of_the_holder(world, name, is_server):
    events = []

    async def job():
        events.append("new")
        await receive()

    class Job(GenServer):
        async def init(self):
            events.append("new")

    async def program():
        holder = ChildSpec("old", (tidy, (lambda: events.append("old"),)), name=name, restart="temporary")
        supervisor = await Supervisor.start_link([])
        old = await Supervisor.start_child(supervisor, holder)
        await asyncio.sleep(1)
        exit(old, "shutdown")
        new = await Supervisor.start_child(supervisor, ChildSpec("new", Job if is_server else job, name=name))
        await asyncio.sleep(1)
        assert whereis(name) == new

    await (await world.start("a")).run(program)
    assert events == ["old", "new"]


@story
async def test_register_replaces_an_exiting_service_whose_cleanup_leaves_the_successor_alone(world):
    ann, bob = await world.cluster(2)
    registry = ann.node.registry

    async def program():
        old = spawn(tidy, lambda: registry.unregister("job"))
        registry.register("job", old)
        await asyncio.sleep(1)
        exit(old, "shutdown")
        registry.register("job")
        await asyncio.sleep(3)
        for host in (ann, bob):
            assert [service.pid for service in host.node.registry.lookup("job")] == [self_pid()]

    await ann.run(program)
    await world.until(lambda: not bob.node.registry.lookup("job"))
    assert warnings_of(world) == []


@pytest.mark.slow
@story
async def test_a_function_under_one_global_name_takes_no_step_on_the_other_nodes(world):
    steps = []

    async def job():
        steps.append(self_pid())
        await receive()

    async def program():
        try:
            await Supervisor.start_link([ChildSpec("job", job, name=global_("job"))])
        except StartError:
            return False
        await asyncio.sleep(30)
        return True

    hosts = await world.cluster(3)
    started = await asyncio.gather(*(host.run(program) for host in hosts))
    assert sum(started) == len(steps) == 1


@story
async def test_the_retries_of_a_search_end_with_the_node(world):
    async def program(node):
        searching = asyncio.create_task(node.registry.whereis("nobody", retries=100))
        await asyncio.sleep(10)
        await node.stop()
        assert await asyncio.wait_for(searching, 0.1) is None

    host = await world.start("a")
    await host.run(program, host.node)
