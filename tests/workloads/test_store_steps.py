"""The steps of a save, a new key and a job, summed over three hosts and their client. Each step costs CPU time."""

import asyncio
from collections import Counter
from itertools import count
from statistics import median
from typing import NamedTuple

import pytest

from barrel_p2p import Entity, method
from barrel_p2p.entities.routing.router import Router
from barrel_p2p.storage.embedded.register import NEW_IN_A_ROW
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
