"""A reminder holds up its entity and says so, or runs beside its messages with ``concurrent_reminders``."""

import asyncio

import pytest

from barrel_p2p import (
    CallError,
    CallTimeout,
    ConfigError,
    Entity,
    GenServer,
    Stop,
    attempt,
    call,
    entity,
    idempotency_key,
    method,
)
from harness.logs import logged, warnings_of
from harness.stories import story


class Job(Entity):
    kind = "job"
    idle_timeout = 4
    drain_timeout = 30
    events: list = None

    async def init(self, key, state=None):
        self.state = state or []
        self.events.append("init")

    @method(atomic=True)
    async def plan(self, *names):
        for name in names:
            await self.remind_after(name, 0)

    @method
    async def cancel(self, name):
        await self.cancel_reminder(name)

    @method(atomic=True)
    async def add(self, item, seconds=0):
        self.state.append(item)
        await self.save(self.state)
        await asyncio.sleep(seconds)

    @method
    async def read(self):
        return self.state

    @method
    async def crash(self):
        raise KeyError("crash")

    async def handle_reminder(self, name):
        self.events.append(("begin", name, attempt()))
        try:
            await asyncio.sleep(20)
        except asyncio.CancelledError:
            self.events.append("cancelled")
            if name != "stubborn":
                raise
            return None
        if name == "broken" and attempt() == 1:
            self.state.append("half done")
            raise OSError("the bank is down")
        if name == "calling":
            await Job.ref(self.key, request_id=idempotency_key()).add("called")
        self.state.append(name)
        await self.save(self.state)
        self.events.append(("end", name))
        return Stop("normal") if name == "last" else None

    async def terminate(self, reason):
        self.events.append("terminate")


@pytest.fixture
def events(monkeypatch):
    monkeypatch.setattr(Job, "events", [])
    return Job.events


async def start(world, *names, concurrent=True):
    host = await world.start("host", lambda node: node.entities.register(Job, concurrent_reminders=concurrent))
    await host.run(Job.ref("a").plan, *names)
    await asyncio.sleep(1)
    return host, Job.ref("a", timeout=1)


@story
async def test_calls_run_beside_one_reminder_at_a_time_and_the_entity_is_not_idle(world, events):
    host, job = await start(world, "first", "calling", "last")
    await host.run(job.add, "early")
    assert await host.run(job.read) == ["early"]
    await asyncio.sleep(70)
    runs = [event for name in ("first", "calling", "last") for event in (("begin", name, 1), ("end", name))]
    assert events[:8] == ["init", *runs, "terminate"]
    assert await host.run(job.read) == ["early", "first", "called", "calling", "last"]
    assert not warnings_of(world)


@story
async def test_an_exception_restarts_the_entity_and_is_logged_once(world, events):
    host, job = await start(world, "broken")
    await asyncio.sleep(50)
    assert events[:5] == ["init", ("begin", "broken", 1), "terminate", "init", ("begin", "broken", 2)]
    assert await host.run(job.read) == ["broken"]
    assert ["failed in handle_reminder('broken')" in line.text for line in warnings_of(world)] == [True]


@pytest.mark.parametrize("name", ["plain", "stubborn"])
@story
async def test_the_crash_of_a_method_cancels_the_run_which_is_repeated(world, events, name):
    host, job = await start(world, name)
    with pytest.raises(CallError):
        await host.run(job.crash)
    await asyncio.sleep(30)
    assert events[:7] == [
        "init",
        ("begin", name, 1),
        "cancelled",
        "terminate",
        "init",
        ("begin", name, 1),
        ("end", name),
    ]


@story
async def test_a_stop_waits_for_the_running_reminder_and_begins_no_other(world, events):
    host, _ = await start(world, "first", "second", "third")
    await host.stop()
    assert ("end", "first") in events and "cancelled" not in events and ("begin", "second", 1) not in events


@story
async def test_a_save_during_an_atomic_method_joins_its_write(world, events):
    host, _ = await start(world, "plain")
    await asyncio.sleep(18)
    await host.run(Job.ref("a").add, "slow", 3)
    await asyncio.sleep(1)
    host.kill()
    await host.start()
    await asyncio.sleep(30)
    assert await host.run(Job.ref("a").read) == ["slow", "plain"]


@story
async def test_a_running_reminder_can_be_replaced_or_cancelled(world, events):
    host, job = await start(world, "plain")
    await host.run(job.plan, "plain")
    await asyncio.sleep(25)
    await host.run(job.cancel, "plain")
    await asyncio.sleep(60)
    assert await host.run(job.read) == ["plain", "plain"]


@story
async def test_a_server_without_methods_has_the_option_too(world):
    class Plain(GenServer):
        async def handle_call(self, request, from_):
            return await self.remind_after("run", 0) if request == "plan" else "answered"

        async def handle_reminder(self, name):
            await asyncio.sleep(20)

    host = await world.start("host", lambda node: node.entities.register("plain", Plain, concurrent_reminders=True))
    await host.run(call, entity("plain", 1), "plan", 30)
    await asyncio.sleep(1)
    assert await host.run(call, entity("plain", 1), "ask", 1) == "answered"
    with pytest.raises(ConfigError, match="True or False"):
        await host.run(host.node.entities.register, "other", Plain, concurrent_reminders=4)


@story
async def test_without_the_option_timeouts_and_the_warning_name_the_reminder(world, events):
    host, job = await start(world, "export", concurrent=False)
    client = await world.client(contact_nodes=(host.name,))
    for caller in host, client, client:
        for asking in job.read, lambda: job.add("late"):
            with pytest.raises(CallTimeout, match="wait for the reminder 'export'"):
                await caller.run(asking)
    await world.until(lambda: ("end", "export") in events)
    assert logged(world, "job 'a' is stuck in handle_reminder('export')")
    with pytest.raises(CallTimeout) as timeout:
        await client.run(job.add, "slow", 5)
    assert "reminder" not in str(timeout.value)
