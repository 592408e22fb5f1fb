"""An entity that has ended leaves no reference cycles. Collecting those of many entities would block their host."""

import asyncio
import gc
import weakref
from collections import Counter
from contextlib import suppress

import pytest

from barrel_p2p import CallError, Entity, Refused, Stop, exit, method, self_pid, send_after
from barrel_p2p.entities.keys import Key
from harness.internals import service_behind
from harness.stories import story

COUNT = 10
IDLE_S = 2


class Job(Entity):
    kind = "job"
    idle_timeout = IDLE_S
    started: list = None

    async def init(self, key, state=None):
        self.started.append(weakref.ref(self))
        self.end, _ = key
        if self.end == "failed init":
            raise Stop("normal")
        if self.end == "timers":
            send_after(0.1, self_pid(), "tick")

    async def handle_info(self, message):
        self.timer = send_after(2 * IDLE_S, self_pid(), "tick")

    @method(atomic=True)
    async def submit(self):
        await self.remind_after("run", 0)
        if self.end == "refusal":
            self.refusals = 1
            raise Refused("no")
        if self.end == "crash":
            raise OSError("no")
        return self_pid()

    async def handle_reminder(self, name):
        await self.save("done")
        return Stop("normal") if self.end == "stop" else None


class ConcurrentJob(Job):
    concurrent_reminders = True
    max_mailbox = 10

    async def handoff(self):
        return "handed over"


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Job, ConcurrentJob])
@pytest.mark.parametrize("end", ["idle", "timers", "stop", "kill", "restart", "refusal", "crash", "failed init"])
@story
async def test_an_ended_entity_needs_no_collector(world, monkeypatch, kind, end):
    async def submit_all():
        for number in range(COUNT):
            with suppress(CallError):
                pid = await kind.ref((end, number)).submit()
                if end == "kill":
                    await asyncio.sleep(0.1)
                    exit(pid, "kill")
                if end == "restart":  # as for a move
                    await service_behind(host.node.entities).hosts["job"].restart(Key((end, number)))

    monkeypatch.setattr(Job, "started", [])
    host = await world.start("host", lambda node: node.entities.register(kind))
    await world.until(lambda: host.node.ready)
    gc.collect()
    gc.disable()
    try:
        await host.run(submit_all)
        await asyncio.sleep(3 * IDLE_S)
        alive = [each for each in Job.started if each() is not None]
        gc.set_debug(gc.DEBUG_SAVEALL)
        gc.collect()
        garbage = Counter(type(each).__name__ for each in gc.garbage)
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.enable()
    assert len(Job.started) >= COUNT and not alive
    assert garbage.total() < COUNT, garbage
