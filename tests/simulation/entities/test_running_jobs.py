"""A running job outlasts a refusal that changes nothing, and is reported if it hangs."""

import asyncio
import logging
import threading

import pytest

from barrel_p2p import Entity, Refused, attempt, method
from harness.logs import logged
from harness.stories import story

STEP_S = 5


class Job(Entity):
    kind = "job"
    concurrent_reminders = True
    drain_timeout = 20
    runs: list = None

    async def init(self, key, state=None):
        self.steps = state or []
        self.log = logging.getLogger("jobs")
        self.lock = asyncio.Lock()
        self.cancelled = asyncio.Event()
        self.peer = Job.ref("other")
        self.settings = self.node.maps.open("settings")
        if key == "opaque":
            self.guard = threading.Lock()

    @method(atomic=True)
    async def submit(self, seconds):
        await self.remind_after("step", 0, payload=seconds)

    @method(atomic=True)
    async def refuse(self, change):
        match change:
            case "steps":
                self.steps.append("refused")
            case "cancelled":
                self.cancelled.set()
            case "lock":
                self.lock = asyncio.Lock()
            case "extra":
                self.extra = None
            case "only the record":
                await self.save(["refused"])
        raise Refused("already submitted")

    async def handle_reminder(self, name, seconds):
        self.runs.append(attempt())
        async with self.lock:
            self.settings[self.key] = "running"
            await asyncio.sleep(seconds)
        self.steps.append("done")
        await self.save(self.steps)


@pytest.fixture(autouse=True)
def runs(monkeypatch):
    monkeypatch.setattr(Job, "runs", [])
    return Job.runs


async def start_job(world, key, seconds):
    host = await world.start("host", lambda node: node.entities.register(Job))
    await host.run(Job.ref(key).submit, seconds)
    await world.until(lambda: Job.runs)
    return host


async def refuse_and_finish(world, key, change, request_id=None):
    host = await start_job(world, key, STEP_S)
    with pytest.raises(Refused, match="already submitted"):
        await host.run(Job.ref(key, request_id=request_id).refuse, change)
    await asyncio.sleep(4 * STEP_S)
    assert await host.run(host.node.entities.state, Job, key) == ["done"]


@pytest.mark.parametrize(("change", "request_id"), [(None, None), (None, "click 2"), ("only the record", None)])
@story
async def test_a_first_refusal_that_changes_nothing_interrupts_nothing(world, runs, change, request_id):
    await refuse_and_finish(world, "mail", change, request_id)
    assert runs == [1] and not logged(world, "a refusal of")


@pytest.mark.slow
@pytest.mark.parametrize("attribute", ["steps", "cancelled", "lock", "extra", "guard"])
@story
async def test_a_refusal_that_restarts_a_job_names_the_attribute(world, runs, attribute):
    await refuse_and_finish(world, "opaque" if attribute == "guard" else "mail", attribute)
    assert len(runs) == 2
    assert len(logged(world, f"interrupts its other work, because self.{attribute} ")) == 1


@story
async def test_a_reminder_that_outlasts_its_drain_timeout_is_named_while_it_runs(world):
    def problems():
        return host.run(host.node.entities._service.hosts["job"].health.problems)

    host = await start_job(world, "report.pdf", 30)
    await asyncio.sleep(Job.drain_timeout - 2)
    assert not await problems() and not logged(world, "report.pdf")
    await asyncio.sleep(5)
    (problem,) = await problems()
    assert (problem.what, problem.key.term) == ("stuck", "report.pdf")
    assert problem.detail.startswith("'step': waits at test_running_jobs.py:")
    await asyncio.sleep(10)
    assert not await problems()
    (line,) = (line.text for line in world.log if "report.pdf" in line.text)
    assert "handle_reminder('step')" in line and "test_running_jobs.py:" in line


class Report(Entity):
    kind = "report"
    idle_timeout = 2
    load = None

    async def init(self, key, state=None):
        if state:
            await Report.load(self.node.name)

    @method(atomic=True)
    async def submit(self):
        await self.save("huge")
        await self.remind_after("render", 10)

    async def handle_reminder(self, name):
        Job.runs.append(attempt())


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "number"), [("kills its host", 4), ("raises", 1)])
@story
async def test_only_an_init_that_kills_its_host_counts_for_the_reminder(world, runs, monkeypatch, fault, number):
    async def load(name):
        if len(faults) < 3:
            faults.append(world.hosts[name])
            if fault == "raises":
                raise OSError("the archive is away")
            await asyncio.Future()

    faults = []
    monkeypatch.setattr(Report, "load", load)
    hosts = await world.cluster(3, lambda node: node.entities.register(Report))
    await hosts[0].run(Report.ref("bad", timeout=60).submit)
    for count in range(3):
        await world.until(lambda count=count: len(faults) > count, 120)
        host = faults[count]
        if fault == "raises":
            await host.stop()
        else:
            host.kill()
        await host.start()
    await world.until(lambda: runs, 120)
    assert runs == [number]
