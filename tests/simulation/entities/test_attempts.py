"""``attempt()`` and the backoff, for both kinds of reminders, on hosts that fail, stop and die."""

import asyncio
from collections import Counter, defaultdict
from itertools import pairwise

import pytest

from barrel_p2p import CallTimeout, Entity, NotInProcess, Refused, attempt, method, spawn
from barrel_p2p.observe import findings
from harness.logs import logged
from harness.storage.database import Database
from harness.stories import story

each_kind = pytest.mark.parametrize("kind", ["entity", "concurrent entity", "function"])


class Jobs:
    """Runs ``await work(key, host)`` in a reminder of one kind. ``runs`` has the attempts of each key."""

    def __init__(self, world, kind, work, store=None):
        self.world = world
        self.kind = kind
        self.work = work
        self.store = store
        self.runs = defaultdict(list)
        self.times = defaultdict(list)
        self.done = set()
        jobs = self

        class Job(Entity):
            kind = "job"
            drain_timeout = 3

            @method(atomic=True)
            async def submit(self, seconds):
                await self.remind_after("run", seconds)

            async def handle_reminder(self, name):
                await jobs.run(self.key, self.node)

        self.entity = Job

    def app(self, node):
        if self.kind == "function":
            node.reminders.handle("job", lambda key, payload: self.run(key[1], node))
        else:
            node.entities.register(self.entity, store=self.store, concurrent_reminders=self.kind != "entity")

    async def run(self, key, node):
        self.runs[key].append(attempt())
        self.times[key].append(self.world.now)
        await self.work(key, self.world.hosts[node.name])
        self.done.add(key)

    async def start(self, size):
        self.hosts = await self.world.cluster(size, self.app)
        self.client = await self.world.client(contact_nodes=tuple(host.name for host in self.hosts))
        await asyncio.sleep(8)

    async def submit(self, *keys, seconds=0):
        async def submit_one(key):
            if self.kind == "function":
                await self.client.node.reminders.remind_after(("job", key), seconds)
            else:
                await self.entity.ref(key, timeout=300).submit(seconds)

        async def submit_all():
            await asyncio.gather(*map(submit_one, keys))

        await self.client.run(submit_all)

    async def supervise(self, until):
        """Restart the hosts that die."""
        while not until():
            await asyncio.sleep(0.5)
            await asyncio.gather(*(host.start() for host in self.hosts if not host.running))

    def pauses(self, key):
        return [later - earlier for earlier, later in pairwise(self.times[key])]


async def die(host):
    host.kill()
    await asyncio.Event().wait()


@pytest.mark.slow
@each_kind
@pytest.mark.parametrize("error", [OSError, Refused])
@story
async def test_the_count_and_the_backoff_of_failures_survive_restarts(world, kind, error):
    async def work(key, host):
        if attempt() < 8:
            raise error("the bank is down")

    jobs = Jobs(world, kind, work)
    await jobs.start(1)
    await jobs.submit("a")
    await world.until(lambda: len(jobs.runs["a"]) == 6)
    await asyncio.sleep(1)
    await jobs.hosts[0].restart()
    await world.until(lambda: len(jobs.runs["a"]) == 7)
    await asyncio.sleep(1)
    jobs.hosts[0].kill()
    await jobs.supervise(lambda: jobs.done)
    assert jobs.runs["a"] == [1, 2, 3, 4, 5, 6, 7, 8]
    assert all(0.75 * 2**n <= pause <= 2**n + 1 for n, pause in enumerate(jobs.pauses("a")))
    await jobs.submit("a")
    await world.until(lambda: jobs.runs["a"][8:] == [1])


@pytest.mark.slow
@each_kind
@pytest.mark.parametrize(("size", "seconds"), [(1, 0), (3, 0), (3, 20)])
@story
async def test_a_reminder_that_kills_its_hosts_is_counted_and_waits_ever_longer(world, kind, size, seconds):
    listed = set()

    async def work(key, host):
        problems = findings.problems_of(host.node, host.node.telemetry.metrics())
        listed.update(each["detail"] for each in problems if each["what"] == "reminder fails")
        if attempt() <= 5:
            await die(host)

    jobs = Jobs(world, kind, work)
    await jobs.start(size)
    await asyncio.gather(jobs.submit("bad", seconds=seconds), jobs.supervise(lambda: jobs.done))
    assert jobs.runs["bad"] == [1, 2, 3, 4, 5, 6]
    assert all(pause >= 2 * 2**n for n, pause in enumerate(jobs.pauses("bad")))
    for number in range(1, 6):
        assert [line for line in logged(world, f"in attempt {number}") if "job" in line and "'bad'" in line]
    assert any("ended with its" in detail for detail in listed)


@pytest.mark.costly
@pytest.mark.slow
@each_kind
@story
async def test_long_jobs_that_die_with_a_deadly_one_all_finish(world, kind):
    given_up = []

    async def work(key, host):
        if attempt() > 5:
            given_up.append(key)
            return
        await asyncio.sleep(60 if key == "bad" else 90)  # Random pauses alone would never part them.
        if key == "bad":
            await die(host)

    jobs = Jobs(world, kind, work)
    await jobs.start(1)
    await jobs.submit("bad", *range(12))
    await jobs.supervise(lambda: len(jobs.done) == 13)
    assert given_up == ["bad"]


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("store", [None, Database], ids=["embedded", "database"])
@story
async def test_one_deadly_job_among_many_is_given_up_and_the_others_finish(world, store):
    given_up = []

    async def work(key, host):
        if attempt() > 5:
            given_up.append(key)
            return
        await asyncio.sleep(world.rng.uniform(0, 3))
        if key == 50:
            await die(host)

    jobs = Jobs(world, "concurrent entity", work, store and store())
    await jobs.start(3)
    await asyncio.gather(jobs.submit(*range(100)), jobs.supervise(lambda: len(jobs.done) == 100))
    assert given_up == [50]


@pytest.mark.costly
@pytest.mark.slow
@each_kind
@story
async def test_graceful_stops_and_moves_count_nothing(world, kind):
    async def work(key, host):
        await asyncio.sleep(1000)

    jobs = Jobs(world, kind, work)
    await jobs.start(2)
    await jobs.submit(*range(6))
    await asyncio.sleep(5)
    if kind == "concurrent entity":
        await jobs.submit(*range(3))  # These are due, and wait behind a run.
    for host in jobs.hosts * 2:
        await host.restart()
        await asyncio.sleep(30)
    assert all(len(runs) > 1 and set(runs) == {1} for runs in jobs.runs.values()) and len(jobs.runs) == 6


@story
async def test_a_failure_that_the_stop_of_its_host_causes_counts_nothing(world):
    async def work(key, host):
        if len(jobs.runs[key]) == 1:
            await asyncio.sleep(2)
            raise CallTimeout("timeout")

    jobs = Jobs(world, "entity", work)
    await jobs.start(1)
    await jobs.submit("a")
    await world.until(lambda: jobs.runs)
    await jobs.hosts[0].restart()
    await world.until(lambda: jobs.done)
    assert jobs.runs["a"] == [1, 1]


@pytest.mark.parametrize(("seconds", "writes"), [(0, 2), (1, 3)])
@story
async def test_only_a_reminder_with_a_delay_pays_a_write_for_its_count(world, seconds, writes):
    class Counting(Database):
        async def write(self, claim, state):
            written[claim.key] += 1
            await super().write(claim, state)

    written = Counter()
    jobs = Jobs(world, "entity", lambda key, host: asyncio.sleep(0), Counting())
    await jobs.start(1)
    await jobs.submit("first")
    await asyncio.sleep(5)
    written.clear()
    await jobs.submit("a", seconds=seconds)
    await world.until(lambda: "a" in jobs.done)
    await asyncio.sleep(0.1)
    assert max(written.values()) == writes


@story
async def test_each_run_of_a_schedule_counts_from_one(world):
    runs = []

    def tick():
        runs.append(attempt())
        if len(runs) < 3:
            raise OSError("the bank is down")

    await world.start("alone", lambda node: node.reminders.every("tick", tick, seconds=10))
    await world.until(lambda: len(runs) == 5)
    assert runs == [1, 2, 3, 1, 1]


@pytest.mark.slow
@each_kind
@story
async def test_attempt_raises_outside_of_its_run(world, kind):
    outcomes = {}

    async def ask(where, seconds):
        await asyncio.sleep(seconds)
        try:
            outcomes[where] = attempt()
        except NotInProcess:
            outcomes[where] = None

    async def work(key, host):
        spawn(ask, "another process", 0)
        outcomes["late"] = asyncio.create_task(ask("late", 2))
        await asyncio.create_task(ask("a task", 1))

    jobs = Jobs(world, kind, work)
    await jobs.start(1)
    await jobs.submit("a")
    await jobs.client.run(ask, "no reminder", 5)
    assert outcomes.pop("a task") == 1
    assert len(outcomes) == 3 and 1 not in outcomes.values()
