"""A child with ``max_backoff`` restarts after a pause, so that its supervisor outlasts an outage."""

import asyncio
import math
from itertools import pairwise

import pytest

from barrel_p2p import (
    ChildSpec,
    ConfigError,
    DynamicSupervisor,
    GenServer,
    StartError,
    Supervisor,
    call,
    exit,
    is_alive,
    process_flag,
    receive,
    stop,
    whereis,
)
from harness.internals import runtime_of
from harness.logs import warnings_of
from harness.stories import story

both_kinds = pytest.mark.parametrize("kind", [Supervisor, DynamicSupervisor])


class Database:
    def __init__(self):
        self.is_up = True
        self.attempts = []

    def connect(self):
        self.attempts.append(asyncio.get_running_loop().time())
        if not self.is_up:
            raise ConnectionRefusedError

    def pauses(self):
        return [round(later - earlier, 2) for earlier, later in pairwise(self.attempts)]


async def poll(database):
    database.connect()
    await receive()


class Client(GenServer):
    async def init(self, database):
        database.connect()


class SlowClient(GenServer):
    async def init(self, database):
        await asyncio.sleep(3)
        database.connect()


async def supervise(kind, spec):
    if kind is Supervisor:
        return await Supervisor.start_link([spec])
    supervisor = await DynamicSupervisor.start_link()
    await DynamicSupervisor.start_child(supervisor, spec)
    return supervisor


async def begin_outage(database):
    await asyncio.sleep(0.001)
    database.is_up = False
    database.attempts = [asyncio.get_running_loop().time()]
    exit(whereis("client"), "kill")


async def states(supervisor):
    children = await Supervisor.which_children(supervisor)
    return [child if isinstance(child, str) else "running" for _, child, *_ in reversed(children)]


@both_kinds
@pytest.mark.parametrize("what", [poll, Client], ids=["it crashes", "its start fails"])
@story
async def test_the_pause_doubles_up_to_its_limit_and_starts_afresh_after_a_long_run(world, kind, what):
    database = Database()

    async def outage(supervisor, seconds):
        await begin_outage(database)
        await asyncio.sleep(seconds)
        assert await states(supervisor) == ["restarting"]
        database.is_up = True
        await world.until(lambda: whereis("client"))
        await asyncio.sleep(0.001)
        return database.pauses()

    async def program():
        supervisor = await supervise(kind, ChildSpec("client", (what, (database,)), name="client", max_backoff=2))
        assert await outage(supervisor, 6) == [0.1, 0.2, 0.4, 0.8, 1.6, 2, 2]
        await asyncio.sleep(1)
        assert await outage(supervisor, 1) == [2]
        await asyncio.sleep(2)
        assert await outage(supervisor, 0.2) == [0.1, 0.2]

    host = await world.start("a")
    await host.run(program)
    assert runtime_of(host.node).restarts[kind.__name__] == 10
    assert sum("'client'" in line.text for line in warnings_of(world)) == 10


@both_kinds
@story
async def test_the_first_start_still_raises(world, kind):
    database = Database()
    database.is_up = False

    async def program():
        with pytest.raises(StartError):
            await supervise(kind, ChildSpec("client", (Client, (database,)), max_backoff=2))
        await asyncio.sleep(10)

    await (await world.start("a")).run(program)
    assert len(database.attempts) == 1


@both_kinds
@story
async def test_a_stop_does_not_wait_for_the_pause(world, kind):
    database = Database()

    async def program():
        supervisor = await supervise(kind, ChildSpec("client", (poll, (database,)), name="client", max_backoff=60))
        await begin_outage(database)
        await asyncio.sleep(30)
        await stop(supervisor, timeout=0.01)
        database.attempts.clear()
        await asyncio.sleep(120)

    await (await world.start("a")).run(program)
    assert database.attempts == []


@pytest.mark.parametrize("wait", [0.05, 2], ids=["it pauses", "it runs"])
@pytest.mark.parametrize("crashes", [1, 3])
@story
async def test_a_dynamic_child_is_terminated_by_its_first_pid_at_any_time(world, crashes, wait):
    async def program():
        supervisor = await DynamicSupervisor.start_link()
        child = await DynamicSupervisor.start_child(supervisor, ChildSpec("client", receive, "client", max_backoff=1))
        for _ in range(crashes):
            await world.until(lambda: whereis("client"))
            exit(whereis("client"), "kill")
        await asyncio.sleep(wait)
        await DynamicSupervisor.terminate_child(supervisor, child)
        await asyncio.sleep(5)
        assert await states(supervisor) == []

    await (await world.start("a")).run(program)


async def tree(strategy, database):
    client = ChildSpec("client", (Client, (database,)), name="client", max_backoff=5)
    children = [ChildSpec("before", receive, name="before"), client, ChildSpec("after", receive)]
    return await Supervisor.start_link(children, strategy=strategy)


@pytest.mark.parametrize(
    ("strategy", "meanwhile"),
    [
        ("one_for_one", ["running", "restarting", "running"]),
        ("rest_for_one", ["running", "restarting", "restarting"]),
        ("one_for_all", ["restarting", "restarting", "restarting"]),
    ],
)
@pytest.mark.parametrize("is_terminated", [False, True])
@story
async def test_the_children_that_restart_with_it_wait_until_its_pause_ends(world, strategy, meanwhile, is_terminated):
    database = Database()

    async def program():
        supervisor = await tree(strategy, database)
        await begin_outage(database)
        await asyncio.sleep(20)
        assert await states(supervisor) == meanwhile
        database.is_up = True
        if is_terminated:
            await Supervisor.terminate_child(supervisor, "client")
        await asyncio.sleep(5)
        assert await states(supervisor) == ["running", "undefined" if is_terminated else "running", "running"]

    await (await world.start("a")).run(program)


@pytest.mark.parametrize("strategy", ["rest_for_one", "one_for_all"])
@story
async def test_a_sibling_whose_start_crashes_the_child_waits_for_each_pause(world, strategy):
    database = Database()

    class LazyClient(GenServer):
        async def handle_call(self, request, from_):
            database.connect()
            return "rows"

    class Cache(GenServer):
        async def init(self):
            await call("client", "select")

    async def program():
        client = ChildSpec("client", LazyClient, name="client", max_backoff=2)
        supervisor = await Supervisor.start_link([client, ChildSpec("cache", Cache)], strategy=strategy)
        await begin_outage(database)
        await asyncio.sleep(6)
        database.is_up = True
        await asyncio.sleep(2)
        assert await states(supervisor) == ["running", "running"]

    await (await world.start("a")).run(program)
    assert database.pauses() == [0.1, 0.2, 0.4, 0.8, 1.6, 2, 2]


@pytest.mark.parametrize("strategy", ["rest_for_one", "one_for_all"])
@story
async def test_a_child_that_is_added_and_crashes_during_a_pause_waits_too(world, strategy):
    async def program():
        supervisor = await tree(strategy, Database())
        exit(whereis("client"), "kill")
        await asyncio.sleep(0.01)
        exit(await Supervisor.start_child(supervisor, ChildSpec("new", receive)), "kill")
        await asyncio.sleep(0.01)
        assert (await states(supervisor))[1:] == ["restarting"] * 3
        await asyncio.sleep(0.1)
        assert await states(supervisor) == ["running"] * 4

    await (await world.start("a")).run(program)


@story
async def test_a_sibling_that_is_terminated_during_the_pause_stays_stopped(world):
    database = Database()

    async def program():
        supervisor = await tree("one_for_all", database)
        exit(whereis("client"), "kill")
        await asyncio.sleep(0.05)
        await Supervisor.terminate_child(supervisor, "after")
        await asyncio.sleep(1)
        assert await states(supervisor) == ["running", "running", "undefined"]

    await (await world.start("a")).run(program)


@pytest.mark.parametrize("strategy", ["rest_for_one", "one_for_all"])
@story
async def test_siblings_return_if_the_child_is_terminated_during_a_restart_that_fails(world, strategy):
    database = Database()
    client = ChildSpec("client", (SlowClient, (database,)), name="client", max_backoff=5)

    async def program():
        supervisor = await Supervisor.start_link([client, ChildSpec("after", receive)], strategy=strategy)
        await begin_outage(database)
        await asyncio.sleep(1)
        await Supervisor.terminate_child(supervisor, "client")
        assert await states(supervisor) == ["undefined", "running"]

    await (await world.start("a")).run(program)


@story
async def test_a_significant_sibling_still_counts_after_a_restart_that_fails(world):
    database = Database()
    client = ChildSpec("client", (SlowClient, (database,)), name="client", max_backoff=5)
    before, after = (ChildSpec(id, receive, name=id, restart="transient", significant=True) for id in "ab")

    async def program():
        children = [before, client, after]
        supervisor = await Supervisor.start_link(children, strategy="rest_for_one", auto_shutdown="all_significant")
        await begin_outage(database)
        await asyncio.sleep(1)
        exit(whereis("a"), "shutdown")
        await asyncio.sleep(10)
        assert await states(supervisor) == ["undefined", "restarting", "restarting"]

    await (await world.start("a")).run(program)


@story
async def test_the_pause_starts_afresh_after_a_long_run_that_a_sibling_has_ended(world):
    async def crash(name, wait):
        exit(whereis(name), "kill")
        await asyncio.sleep(wait)

    async def program():
        children = [ChildSpec(id, receive, name=id, max_backoff=30) for id in "ab"]
        supervisor = await Supervisor.start_link(children, strategy="one_for_all")
        for _ in range(5):
            await crash("b", wait=2)
        await asyncio.sleep(30)
        await crash("a", wait=0.15)
        await crash("b", wait=0.15)
        assert await states(supervisor) == ["running", "running"]

    await (await world.start("a")).run(program)


@story
async def test_other_children_still_count_and_the_message_names_the_option(world):
    database = Database()

    async def program():
        process_flag("trap_exit", True)
        supervisor = await tree("rest_for_one", database)
        await begin_outage(database)
        for _ in range(4):
            await asyncio.sleep(1)
            assert is_alive(supervisor)
            exit(whereis("before"), "kill")
        assert await receive(timeout=1) == ("EXIT", supervisor, "shutdown")

    await (await world.start("a")).run(program)
    (line,) = [line for line in world.log if "gives up" in line.text]
    assert "max_backoff" in line.text and "'before'" in line.text


@pytest.mark.parametrize("value", [0, -1, True, "30", math.nan, math.inf])
def test_a_bad_value_raises_when_the_spec_is_made(value):
    with pytest.raises(ConfigError, match="max_backoff must be seconds above 0"):
        ChildSpec("client", receive, max_backoff=value)
