"""What ``DynamicSupervisor`` does over time. ``tests/interop`` compares its answers with Elixir's."""

import asyncio
import weakref
from collections import Counter
from functools import partial

import pytest

from barrel_p2p import (
    ChildSpec,
    ConfigError,
    DynamicSupervisor,
    GenServer,
    StartError,
    Stop,
    Supervisor,
    exit,
    is_alive,
    process_flag,
    receive,
    spawn,
    stop,
    whereis,
)
from harness.stories import story


class Session(GenServer):
    async def init(self, flushed, seconds):
        process_flag("trap_exit", True)
        self.flushed = flushed
        self.seconds = seconds

    async def terminate(self, reason):
        await asyncio.sleep(self.seconds)
        self.flushed.append(self.seconds)


@pytest.mark.slow
@story
async def test_children_stop_together_and_each_has_its_own_deadline(world):
    flushed = []

    async def program():
        supervisor = await DynamicSupervisor.start_link()
        rules = [(8, "infinity"), (4, 5), (3, 2), (0.5, "brutal_kill"), *[(1, None)] * 200]
        specs = [ChildSpec("same", (Session, (flushed, seconds)), shutdown=rule) for seconds, rule in rules]
        pids = [await DynamicSupervisor.start_child(supervisor, spec) for spec in specs]
        async with asyncio.timeout(9):
            await stop(supervisor)
        assert not any(map(is_alive, pids))

    await (await world.start("a")).run(program)
    assert flushed == [1] * 200 + [4, 8]


@story
async def test_only_a_function_without_a_restart_ends_when_it_returns(world):
    runs = Counter()

    async def mail(label):
        runs[label] += 1
        await asyncio.sleep(10)
        if label == "fails" and runs[label] == 1:
            raise ConnectionError

    class Mailer(GenServer):
        async def init(self, label):
            runs[label] += 1
            self.set_timeout(10)

        async def handle_info(self, message):
            return Stop()

    async def program():
        start = partial(DynamicSupervisor.start_child, await DynamicSupervisor.start_link(intensity=10))
        await start(mail, "function")
        await start(partial(mail, "partial"))
        await start(mail, "fails")
        await start(mail, "given", restart="permanent")
        await start(ChildSpec("spec", (mail, ("spec",))))
        await start(Mailer, "class")
        await start(Mailer.start_link, "start_link")
        await asyncio.sleep(25)
        assert runs == {"function": 1, "partial": 1, "fails": 2, "given": 3, "spec": 3, "class": 3, "start_link": 3}

    await (await world.start("a")).run(program)


@story
async def test_a_subclass_in_a_tree_forgets_functions_that_have_ended(world):
    class Jobs(DynamicSupervisor):
        max_children = 1

    async def program():
        await Supervisor.start_link([ChildSpec("jobs", Jobs, name="jobs")])
        for restart in "transient", "temporary":
            await Jobs.start_child("jobs", asyncio.sleep, 1, restart=restart)
            with pytest.raises(StartError, match="max_children"):
                await Jobs.start_child("jobs", asyncio.sleep, 1)
            await asyncio.sleep(2)
            assert await Jobs.which_children("jobs") == []
        child = await Jobs.start_child("jobs", asyncio.sleep, 100)
        exit(whereis("jobs"), "kill")
        await asyncio.sleep(1)
        assert not is_alive(child) and (await Jobs.count_children("jobs"))["specs"] == 0

    await (await world.start("a")).run(program)


@story
async def test_a_failed_restart_is_retried(world):
    starts = []

    class Flaky(GenServer):
        async def init(self):
            starts.append(world.now)
            if len(starts) == 2:
                raise ConnectionError

    async def program():
        supervisor = await DynamicSupervisor.start_link()
        exit(await DynamicSupervisor.start_child(supervisor, Flaky), "kill")
        await asyncio.sleep(1)
        [(_, pid, _, _)] = await DynamicSupervisor.which_children(supervisor)
        assert is_alive(pid) and len(starts) == 3

    await (await world.start("a")).run(program)


@story
async def test_wrong_arguments_raise_in_the_caller(world):
    host = await world.start("a")
    for options in {"max_children": -1}, {"max_children": "many"}, {"period": 0}:
        with pytest.raises(ConfigError):
            await host.run(DynamicSupervisor.start_link, **options)
    for what, restart in (7, None), (Session, "sometimes"), (ChildSpec(1, Session), "temporary"):
        with pytest.raises(ConfigError):
            await host.run(DynamicSupervisor.start_child, "jobs", what, restart=restart)


@story
async def test_a_process_that_a_job_has_started_does_not_keep_its_arguments(world):
    class Upload:
        pass

    async def job(upload):
        sessions.append(spawn(receive))

    async def program():
        jobs = await DynamicSupervisor.start_link()
        uploads = weakref.WeakSet()
        for restart in "temporary", "transient":
            uploads.add(upload := Upload())
            await DynamicSupervisor.start_child(jobs, job, upload, restart=restart)
        del upload
        await DynamicSupervisor.which_children(jobs)  # The supervisor holds its latest request.
        await asyncio.sleep(1)
        assert list(map(is_alive, sessions)) == [True, True]
        assert not uploads

    sessions = []
    await (await world.start("a")).run(program)
