"""The steps of a save, a new key and a job, summed over three hosts and their client. Each step costs CPU time."""

import asyncio
from collections import Counter, defaultdict
from itertools import count, islice
from statistics import median
from typing import NamedTuple

import pytest

from barrel_p2p import Entity, method
from barrel_p2p.entities.hosting import driver
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.routing.router import Router
from barrel_p2p.storage.embedded.register import NEW_IN_A_ROW, Registers
from barrel_p2p.testing.world import disk
from harness.storage.histories import is_settled
from harness.stories import story

SAMPLES = 7  # Their median leaves out regular work, such as acknowledgements.
SETTLE_S = 0.1


class Steps(NamedTuple):
    messages: int
    flushes: int
    scripts: int  # Each is a trip to the thread of a disk.
    lookups: int  # of a pid


class Job(Entity):
    kind = "job"

    async def init(self, key, state=None):
        pass

    @method(atomic=True)
    async def store(self):
        await self.save("stored")

    @method(atomic=True)
    async def submit(self, seconds):
        await self.remind_after("run", seconds)

    async def handle_reminder(self, name):
        await self.save("done")


OPERATIONS = {
    "save": lambda number: Job.ref(0).store(),
    "new key": lambda number: Job.ref(number).store(),
    "job": lambda number: Job.ref(number).submit(0),
    "job with a delay": lambda number: Job.ref(number).submit(0.03),
}
#: A round of a majority takes four messages, three flushes and three scripts. A call and a lookup take two messages.
EXPECTED = {
    "save": Steps(messages=6, flushes=3, scripts=3, lookups=0),
    "new key": Steps(messages=12, flushes=6, scripts=6, lookups=1),
    "job": Steps(messages=20, flushes=12, scripts=12, lookups=1),
    "job with a delay": Steps(messages=24, flushes=15, scripts=15, lookups=1),
}


@pytest.fixture
def counts(monkeypatch):
    def count_calls(step, owner, name):
        def counting(*arguments):
            counts[step] += 1
            return function(*arguments)

        function = getattr(owner, name)
        monkeypatch.setattr(owner, name, counting)

    counts = Counter()
    count_calls("flushes", disk._Database, "flush")
    count_calls("scripts", disk._Worker, "execute")
    count_calls("lookups", Router, "find_name")
    return counts


@pytest.mark.slow
@story
async def test_no_operation_takes_a_further_step(world, counts):
    def count_message(sender, receiver, data):
        is_of_store = b"barrel_p2p_roster" in data or b"barrel_p2p_entities" in data
        counts["messages"] += is_of_store or b"barrel_p2p_" not in data  # The latter are calls and their replies.

    async def steps_of(operation):
        counts.clear()
        await client.run(operation, next(numbers))
        await asyncio.sleep(SETTLE_S)
        return [counts[step] for step in Steps._fields]

    async def usual_steps_of(operation):
        samples = [await steps_of(operation) for _ in range(SAMPLES)]
        return Steps(*map(median, zip(*samples, strict=True)))

    hosts = await world.cluster(3, lambda node: node.entities.register(Job))
    client = await world.client(contact_nodes=[hosts[0].name])
    await world.until(lambda: is_settled(hosts, Job.kind))
    numbers, owned = count(), Counter()
    while min(owned[host.name] for host in hosts) <= 2 * NEW_IN_A_ROW:
        await client.run(OPERATIONS["new key"], number := next(numbers))
        owned[hosts[0].node.entities.owner(Job, number)] += 1
    await asyncio.sleep(10)
    world.links.tap = count_message
    assert {name: await usual_steps_of(operation) for name, operation in OPERATIONS.items()} == EXPECTED


#: The rounds and starts of a job after its submit, by its wait for a slot. The writes are its attempt, its result, and
#: the removal of its reminder. A claim is checked after half a lease. An entity that has ended is read and taken again.
BACKLOGS = {
    "a short wait": (3, {"Write": 3}),
    "over half a lease": (20, {"Check": 1, "Write": 3}),
    "a long wait": (60, {"Get": 1, "Promise": 1, "start": 1, "Write": 3}),
}


@pytest.mark.slow
@pytest.mark.parametrize(("wait_s", "expected"), BACKLOGS.values(), ids=BACKLOGS)
@story
async def test_a_job_in_a_backlog_takes_no_further_step(world, monkeypatch, wait_s, expected):
    class LimitedJob(Job):
        max_running_reminders = 1

        async def handle_reminder(self, name):
            await may_run.wait()
            await self.save("done")
            done.append(self.key)

    def count_round(registers, request, *arguments, **options):
        steps[getattr(request, "key", None)].update([type(request).__name__])
        return ask(registers, request, *arguments, **options)

    def count_start(host, key):
        steps[key.row()].update(["start"])
        start(host, key)

    ask, start = Registers._ask, driver.HostDriver._start
    may_run, done, steps = asyncio.Event(), [], defaultdict(Counter)
    monkeypatch.setattr(driver, "MANY_QUEUED", 0)
    hosts = await world.cluster(3, lambda node: node.entities.register(LimitedJob))
    await world.until(lambda: is_settled(hosts, Job.kind))
    await asyncio.sleep(10)
    keys = list(islice((key for key in count() if hosts[0].node.entities.owner(LimitedJob, key) == hosts[0].name), 4))
    for key in keys:
        await hosts[1].run(LimitedJob.ref(key).submit, 0)
    monkeypatch.setattr(Registers, "_ask", count_round)
    monkeypatch.setattr(driver.HostDriver, "_start", count_start)
    await asyncio.sleep(wait_s)
    may_run.set()
    await world.until(lambda: done == keys)
    await asyncio.sleep(SETTLE_S)
    assert [dict(steps[Key(key).row()]) for key in keys[1:]] == [expected] * 3
