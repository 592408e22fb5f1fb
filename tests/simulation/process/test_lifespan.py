"""The code after a ``yield`` in ``init`` runs at every end of a server but a kill."""

import asyncio
from contextlib import asynccontextmanager, suppress

import anyio
import pytest

from barrel_p2p import (
    IGNORE,
    CallError,
    CallTimeout,
    ChildSpec,
    Entity,
    GenServer,
    StartError,
    Stop,
    Supervisor,
    exit,
    method,
    monitor,
    process_flag,
    receive,
    self_pid,
    stop,
    via,
)
from harness.logs import warnings_of
from harness.stories import story

events = []


@pytest.fixture(autouse=True)
def no_events():
    events.clear()


class Mailer(GenServer):
    async def init(self, key=None):
        self.is_broken = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            poller = tasks.create_task(self.poll())
            yield
            await asyncio.sleep(1)
            events.append("cleanup")
            poller.cancel()

    async def poll(self):
        await self.is_broken.wait()
        raise OSError("the relay is down")

    async def terminate(self, reason):
        events.append("terminate")

    @method
    async def pid(self):
        return self_pid()

    @method(concurrent=True)
    async def hang(self):
        try:
            await asyncio.sleep(1000)
        finally:
            await asyncio.sleep(2)
            events.append("unwound")

    @method
    async def end(self, how):
        match how:
            case "Stop":
                return Stop(reply="bye")
            case "Exit":
                exit("broken")
            case "failed task":
                self.is_broken.set()
            case signal:
                asyncio.get_running_loop().call_soon(exit, self_pid(), signal)
        await asyncio.sleep(1000)


class Outbox(Mailer, Entity):
    kind = "outbox"


async def busy_mailer(node, role):
    if role == "entity":
        node.entities.register(Outbox)
        pid = await Outbox.ref(1, timeout=30).pid()
    else:
        pid = await Mailer.start(name=via("pool", "mailers") if role == "pool" else None)
    with suppress(CallTimeout):
        await Mailer.at(pid, timeout=1).hang()
    return Mailer.at(pid, timeout=30)


ROLES = pytest.mark.parametrize("role", ["server", "pool", "entity"])


@ROLES
@pytest.mark.parametrize(
    ("how", "answer", "expected"),
    [
        ("Stop", "bye", ["unwound", "terminate", "cleanup"]),
        ("Exit", "broken", ["unwound", "terminate", "cleanup"]),
        ("failed task", "OSError: the relay is down", ["unwound", "cleanup"]),
        ("shutdown", "shutdown", ["unwound", "terminate", "cleanup"]),
        ("kill", "killed", []),
    ],
)
@story
async def test_the_cleanup_comes_last_and_before_the_caller_learns_of_the_end(world, role, how, answer, expected):
    async def program():
        mailer = await busy_mailer(host.node, role)
        (result,) = await asyncio.gather(mailer.end(how), return_exceptions=True)
        assert answer in str(result) and events == expected
        await asyncio.sleep(10)
        assert "Mailer.poll" not in str(asyncio.all_tasks())

    (host,) = await world.cluster(1)
    await host.run(program)
    assert events.count("cleanup") == (how != "kill")
    assert len(warnings_of(world, "the relay is down")) == (how == "failed task")
    assert not warnings_of(world, "abandoned")


@pytest.mark.slow
@ROLES
@story
async def test_a_node_stops_after_the_cleanup_and_terminate(world, role):
    (host,) = await world.cluster(1)
    await host.run(busy_mailer, host.node, role)
    await host.stop()
    assert events[0] == "unwound" and events[-2:] == ["terminate", "cleanup"]


class Slow(GenServer):
    async def init(self, seconds, traps=False):
        process_flag("trap_exit", traps)
        events.append("init")
        async with asyncio.TaskGroup() as tasks:
            yield
            tasks.create_task(asyncio.sleep(seconds))
        events.append("cleanup")


@pytest.mark.parametrize("traps", [False, True])
@pytest.mark.parametrize(("seconds", "is_cut"), [(20, False), (1000, True)])
@story
async def test_the_cleanup_has_the_shutdown_of_a_child(world, traps, seconds, is_cut):
    async def program():
        await stop(await Supervisor.start_link([ChildSpec("slow", (Slow, (seconds, traps)), shutdown=30)]))

    (host,) = await world.cluster(1)
    await host.run(program)
    assert ("cleanup" not in events) == is_cut == bool(warnings_of(world, "cancel those that never end"))


@pytest.mark.parametrize(("seconds", "expected"), [(3, ["init", "cleanup", "init"]), (1000, ["init", "init"])])
@story
async def test_a_restart_waits_five_seconds_for_the_cleanup(world, seconds, expected):
    async def program():
        await Supervisor.start_link([ChildSpec("slow", (Slow, (seconds,)), name="slow")])
        with pytest.raises(CallError, match="no handle_call"):
            await Slow.call("slow", "crash", 6)
        await asyncio.sleep(0.1)
        assert events == expected

    (host,) = await world.cluster(1)
    await host.run(program)


@story
async def test_an_exit_signal_does_not_interrupt_the_cleanup(world):
    async def program():
        with pytest.raises(CallTimeout):
            await stop(await Slow.start(3), timeout=1)

    (host,) = await world.cluster(1)
    await host.run(program)
    await host.stop()
    assert events == ["init", "cleanup"]


class WithAnyio(Mailer):
    async def init(self):
        self.is_broken = asyncio.Event()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self.poll)
            yield
            tasks.cancel_scope.cancel()


class Twice(Mailer):
    async def init(self):
        yield
        yield


class Extended(Mailer):
    async def init(self):
        async with asynccontextmanager(super().init)():
            yield
            raise OSError("the flush has failed")


@pytest.mark.parametrize(
    ("server", "how", "text"),
    [
        (WithAnyio, "failed task", "the relay is down"),
        (WithAnyio, "Stop", "normal"),
        (Twice, "Stop", "Twice.init may yield only once"),
        (Extended, "Stop", "the flush has failed"),
    ],
)
@story
async def test_an_error_after_the_yield_is_the_exit_reason(world, server, how, text):
    async def program():
        pid = await server.start()
        monitor(pid)
        with suppress(CallError):
            await server.at(pid).end(how)
        assert text in str(await receive())

    (host,) = await world.cluster(1)
    await host.run(program)


class Decorated(GenServer):
    @asynccontextmanager
    async def init(self):
        yield


class Awaiting(Mailer):
    async def init(self):
        await super().init()


class Unwanted(GenServer):
    async def init(self):
        yield IGNORE
        events.append("cleanup")


@pytest.mark.parametrize(
    ("server", "text"),
    [(Decorated, "remove @asynccontextmanager"), (Awaiting, "can't await an init that yields"), (Unwanted, "ignore")],
)
@story
async def test_a_start_that_fails_says_why(world, server, text):
    (host,) = await world.cluster(1)
    with pytest.raises(StartError, match=text):
        await host.run(server.start)
    assert ("cleanup" in events) == (server is Unwanted)
