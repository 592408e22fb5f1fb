"""With ``max_running_reminders``, the other due reminders wait in the store, and delay nothing else."""

import asyncio
import logging
from collections import Counter

import pytest

from barrel_p2p import ConfigError, Entity, attempt, entity, idempotency_key, method
from barrel_p2p.entities.hosting import driver
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.request import REMIND
from barrel_p2p.process.call import GEN_CALL, gen_call
from harness.internals import service_behind
from harness.logs import logged, warnings_of
from harness.storage.database import Database
from harness.storage.records import count_held, record_of
from harness.stories import story

either_store = pytest.mark.parametrize("make_store", [lambda: None, Database], ids=["embedded", "database"])
either_mode = pytest.mark.parametrize("is_concurrent", [False, True], ids=["blocking", "concurrent"])


class Office:
    """A program whose jobs note how they run."""

    def __init__(self, step_s=1.0, **options):
        self.step_s = step_s
        self.options = {"max_running_reminders": 2, "concurrent_reminders": True, **options}
        self.runs = []  # key, name, attempt and host
        self.done = []
        self.running = Counter()
        self.most = 0
        office = self

        class Job(Entity):
            kind = "job"

            async def init(self, key, state=None):
                pass

            @method(atomic=True)
            async def submit(self, seconds=0, names=("step",)):
                for name in names:
                    await self.remind_after(name, seconds)

            @method
            async def cancel(self):
                await self.cancel_reminder("step")

            @method
            async def upload(self, seconds):
                await self.remind_after("step", 0)
                await asyncio.sleep(seconds)

            @method
            async def ponder(self, seconds):
                await asyncio.sleep(seconds)

            async def handle_reminder(self, name):
                await office.work(self.key, name, self.node)

        self.Job = Job

    def __call__(self, node):
        node.entities.register(self.Job, **self.options)

    async def work(self, key, name, node):
        self.runs.append((key, name, attempt(), node.name))
        self.running[node] += 1
        self.most = max(self.most, self.running[node])
        try:
            await asyncio.sleep(self.step_s)
        finally:
            self.running[node] -= 1
        self.done.append(key)

    def submit(self, host, keys):
        async def submit():
            await asyncio.gather(*(self.Job.ref(key).submit() for key in keys))

        return host.run(submit)


def hosted(host):
    return service_behind(host.node.entities).hosts["job"]


async def gauges(*hosts):
    """The due reminders of all hosts, and the age of the oldest."""
    metrics = [await host.run(host.node.telemetry.metrics) for host in hosts]
    due = sum(each["barrel_p2p.entity.reminder.due"].value for each in metrics)
    return due, max(each["barrel_p2p.entity.reminder.oldest"].value for each in metrics)


@pytest.mark.parametrize("limit", [0, -1, 10_001, 2.0, True, "2"])
@story
async def test_the_limit_is_a_whole_number(world, limit):
    with pytest.raises(ConfigError, match="max_running_reminders must be a whole number from 1 to 10000, or None"):
        await world.start("host", Office(max_running_reminders=limit))


@either_mode
@story
async def test_reminders_run_in_the_order_of_their_times_and_their_entities_answer_meanwhile(world, is_concurrent):
    office = Office(concurrent_reminders=is_concurrent)
    host = await world.start("host", office)
    for key in range(10):
        await host.run(office.Job.ref(key).submit, 3 - key / 10)
    await asyncio.sleep(3.1)
    await host.run(office.Job.ref(3, timeout=0.2).cancel)
    await world.until(lambda: len(office.done) == 9)
    assert [key for key, *_ in office.runs] == [9, 8, 7, 6, 5, 4, 2, 1, 0] and office.most == 2


@story
async def test_a_key_with_many_reminders_does_not_keep_its_slot_from_earlier_ones(world):
    office = Office(max_running_reminders=1)
    host = await world.start("host", office)
    for key, name, seconds in ("first", "a", 1), ("ann", "a", 1.1), ("bob", "a", 1.2), ("ann", "b", 1.3):
        await host.run(office.Job.ref(key).submit, seconds, [name])
    await asyncio.sleep(1.5)
    assert (await gauges(host))[0] == 3
    await asyncio.sleep(1)
    assert (await gauges(host))[0] == 2
    await world.until(lambda: len(office.done) == 4)
    assert office.done == ["first", "ann", "bob", "ann"]


@either_mode
@story
async def test_a_reminder_that_another_host_has_woken_waits_for_a_slot_too(world, is_concurrent):
    def wake(key):
        return gen_call(GEN_CALL, entity("job", key), (REMIND, "step"), None, hosted(host).context.runtime)

    office = Office(concurrent_reminders=is_concurrent)
    host = await world.start("host", office)
    await office.submit(host, range(6))
    await world.until(lambda: len(office.runs) == 2)
    await asyncio.gather(*(host.run(wake, key) for key in set(range(6)) - {key for key, *_ in office.runs}))
    await world.until(lambda: len(office.done) == 6, 5)
    assert office.most == 2 and len(office.runs) == 6


@pytest.mark.costly
@pytest.mark.slow
@either_store
@story
async def test_the_gauges_count_each_waiting_reminder_once_while_hosts_come_and_go(world, make_store):
    office = Office(step_s=1000, store=make_store(), drain_timeout=1)
    hosts = await world.cluster(3, office)
    await office.submit(hosts[0], range(100))
    await asyncio.sleep(100)
    assert await gauges(*hosts) == (94, pytest.approx(100, abs=5))
    hosts.append(await world.start("added", office, contact_nodes=[hosts[0].name]))
    await asyncio.sleep(40)
    assert await gauges(*hosts) == (92, pytest.approx(140, abs=5))
    await hosts.pop(1).stop()
    await asyncio.sleep(40)
    assert await gauges(*hosts) == (94, pytest.approx(180, abs=10))
    office.step_s = 0
    await asyncio.sleep(1000)
    assert await gauges(*hosts) == (0, 0) and sorted(office.done) == list(range(100))
    assert not logged(world, " s late")


@story
async def test_the_gauges_show_reminders_that_wait_for_a_backup_without_any_limit(world):
    office = Office(max_running_reminders=None)
    host = await world.start("host", office)
    await host.run(hosted(host).pause.begin, is_restore=False)
    await office.submit(host, range(3))
    await host.run(office.Job.ref("later").submit, 25)
    await asyncio.sleep(5)
    assert await gauges(host) == (3, pytest.approx(5, abs=0.5))
    await host.run(hosted(host).pause.end)
    await asyncio.sleep(0.5)
    assert await gauges(host) == (0, 0) and len(office.runs) == 3


@pytest.mark.costly
@pytest.mark.slow
@either_store
@either_mode
@story
async def test_a_stop_an_added_host_and_a_kill_concern_only_the_running_jobs(world, make_store, is_concurrent):
    office = Office(store=make_store(), concurrent_reminders=is_concurrent)
    hosts = await world.cluster(4, office)
    await office.submit(hosts[0], range(300))
    await asyncio.sleep(2)
    began = world.now
    await hosts[1].stop()
    assert world.now - began < 4
    added = await world.start("added", office, contact_nodes=[hosts[0].name])
    await world.until(lambda: any(host == added.name for *_, host in office.runs), 5)
    await asyncio.sleep(5)
    assert {number for _, _, number, _ in office.runs} == {1}
    hosts[2].kill()
    await world.until(lambda: len(set(office.done)) == 300)
    assert sum(number > 1 for _, _, number, _ in office.runs) <= 2 == office.most


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_the_limit_holds_on_a_host_that_returns(world):
    office = Office(step_s=0.5)
    hosts = await world.cluster(4, office)
    await office.submit(hosts[0], range(300))
    hosts[2].freeze(12)
    await world.until(lambda: len(set(office.done)) == 300)
    assert office.most == 2


@pytest.mark.parametrize(("idle_timeout", "at_first", "later"), [(300, 2 + 10, 2 + 5), (None, 20, 20)])
@story
async def test_a_long_backlog_needs_no_processes(world, monkeypatch, idle_timeout, at_first, later):
    monkeypatch.setattr(driver, "MANY_QUEUED", 5)
    monkeypatch.setattr(driver, "MAX_QUEUED", 10)
    office = Office(step_s=40, idle_timeout=idle_timeout)
    host = await world.start("host", office)
    for key in range(20):
        await office.submit(host, [key])
        await asyncio.sleep(0.05)
    await asyncio.sleep(2)
    assert hosted(host).machine.count_running() == at_first
    await asyncio.sleep(driver.QUEUED_IDLE_S)
    assert hosted(host).machine.count_running() == later
    office.step_s = 1
    await world.until(lambda: len(office.done) == 20)
    assert office.done == list(range(20))


@pytest.mark.parametrize("is_cancelled", [False, True])
@story
async def test_a_waiting_process_whose_key_was_taken_does_not_run_its_reminder(world, is_cancelled):
    """Its successor goes by the stored record."""

    async def take_over():
        store, row = hosted(host).states.store, Key("waiting").row()
        claim, data = await store.take("job", row)
        await store.write(claim, b"" if is_cancelled else data)

    office = Office(step_s=20, max_running_reminders=1)
    host = await world.start("host", office)
    for key in "first", "waiting", "last":
        await office.submit(host, [key])
        await asyncio.sleep(0.05)
    await host.run(take_over)
    await world.until(lambda: "last" in office.done, 70)
    expected = ["first", "last"] if is_cancelled else ["first", "waiting", "last"]
    assert [(key, number) for key, _, number, _ in office.runs] == [(key, 1) for key in expected]
    assert not logged(world, level=logging.ERROR)


class Invoice(Entity):
    kind = "invoice"

    async def init(self, key, state=None):
        self.total = state or 0

    @method(atomic=True)
    async def add(self, seconds=0):
        await asyncio.sleep(seconds)
        self.total += 1
        await self.save(self.total)


@pytest.mark.slow
@story
async def test_a_job_renews_its_held_reply_while_it_waits(world):
    class Billing(Office):
        async def work(self, key, name, node):
            if key == "billed":
                await Invoice.ref("all", request_id=idempotency_key()).add()
                if attempt() == 1:
                    await self.Job.ref("hog").submit()
                    raise OSError("the printer is out of paper")
            await super().work(key, name, node)

    office = Billing(step_s=1e6, max_running_reminders=1, store=Database())
    host = await world.start("host", lambda node: (office(node), node.entities.register(Invoice, store=Database())))
    await office.submit(host, ["billed"])
    await asyncio.sleep(30)
    (before,) = (await record_of(host, office.Job, "billed")).holds.values()
    host.jump_clock(3600)
    await asyncio.sleep(330)
    (after,) = (await record_of(host, office.Job, "billed")).holds.values()
    assert [key for key, *_ in office.runs] == ["hog"]
    assert after.renewed_ms > before.renewed_ms + 3_600_000 and await count_held(host, Invoice, "all") == 1


@pytest.mark.slow
@story
async def test_an_interruption_of_many_reminders_takes_a_few_lines_and_blames_no_call(world):
    office = Office(step_s=1000, max_running_reminders=None, drain_timeout=3)
    host = await world.start("host", office)
    await office.submit(host, range(100))
    await asyncio.sleep(1)
    await host.stop()
    assert len(logged(world, level=logging.ERROR)) == len(logged(world, "is interrupted")) == 10
    assert warnings_of(world, "90 more reports of 'interrupted'") and not logged(world, "Calls that fail")


@pytest.mark.slow
@story
async def test_jobs_that_wait_for_one_busy_key_finish_at_its_rate_and_leave_the_store_alone(world):
    class Counting(Database):
        async def holds(self, claim):
            checks[claim.kind] += 1
            return await super().holds(claim)

    class Billing(Office):
        async def work(self, key, name, node):
            await Invoice.ref("all", request_id=idempotency_key()).add(0.2)
            self.done.append(key)

    checks, store = Counter(), Counting()
    office = Billing(max_running_reminders=None, store=store)
    host = await world.start("host", lambda node: (office(node), node.entities.register(Invoice, store=store)))
    await office.submit(host, range(300))
    await world.until(lambda: len(office.done) == 300, 1.2 * 300 * 0.2)
    assert checks["job"] < 2 * 300 and await host.run(host.node.entities.state, Invoice, "all") == 300


@either_mode
@story
async def test_keys_that_are_busy_with_calls_leave_their_slots_to_others(world, is_concurrent):
    office = Office(concurrent_reminders=is_concurrent)
    host = await world.start("host", office)
    await world.until(lambda: host.node.ready)
    uploads = [host.run(lambda key=key: office.Job.ref(key, timeout=60).upload(30)) for key in ("a", "b")]
    await asyncio.sleep(0.5)
    await office.submit(host, range(4))
    await world.until(lambda: len(office.done) == 4, within=6)
    await asyncio.gather(*uploads)
    await world.until(lambda: len(office.done) == 6, within=6)
    assert office.most == 2


@pytest.mark.slow
@story
async def test_a_key_that_is_always_busy_gets_its_turn_beside_a_backlog(world):
    office = Office()
    host = await world.start("host", office)
    await world.until(lambda: host.node.ready)

    async def keep_busy():
        for _ in range(10):
            await office.Job.ref("hot", timeout=60).ponder(1.7)

    first = host.run(lambda: office.Job.ref("hot", timeout=60).upload(1.7))
    callers = [host.run(keep_busy) for _ in range(2)]
    await asyncio.sleep(0.5)
    await office.submit(host, range(100))
    await world.until(lambda: "hot" in office.done, within=20)
    assert office.most == 2
    await asyncio.gather(first, *callers)
