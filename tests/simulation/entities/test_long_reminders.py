"""Only a stop, a cordon, a restore or an operator interrupts a reminder. A move and a backup wait for it."""

import asyncio
from collections import Counter

import pytest

from barrel_p2p import CallError, Entity, Refused, attempt, cast_method, idempotency_key, method
from barrel_p2p.entities.hosting.drain import LAST_REPLY_S, Drain
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.service import EntitiesService
from harness.logs import warnings_of
from harness.storage.backups import ADMINS, begin_anew, operator, states
from harness.stories import story

pytestmark = pytest.mark.slow

KEYS = range(16)
LONG_S = 300


class Job(Entity):
    kind = "job"
    concurrent_reminders = True
    runs: list = None

    async def init(self, key, state=None):
        self.notes = state or []
        self.enough = asyncio.Event()

    @method(atomic=True)
    async def submit(self, *steps):
        await self.remind_after("step", 0, payload=steps)

    @method
    async def where(self):
        return self.node.name

    @method(max_concurrency=1)
    async def wait(self, seconds):
        await asyncio.sleep(seconds)
        return self.node.name

    @method(concurrent=True)
    async def hurry(self):
        self.enough.set()

    @method(concurrent=True)
    async def note(self, text):
        self.notes.append(text)
        await self.save(self.notes)

    async def handle_reminder(self, name, steps):
        self.runs.append((self.key, self.node.name, attempt()))
        try:
            async with asyncio.timeout(steps[0]):
                await self.enough.wait()
        except TimeoutError:
            pass
        await self.note("step")
        if steps[1:]:
            await self.remind_after("step", 0, payload=steps[1:])


@pytest.fixture(autouse=True)
def runs(monkeypatch):
    monkeypatch.setattr(Job, "runs", [])
    return Job.runs


def job(key, timeout=5):
    return Job.ref(key, timeout=timeout)


def of_each(host, call, keys=KEYS):
    return host.run(lambda: asyncio.gather(*map(call, keys)))


async def start_jobs(world, *steps, **options):
    """Return a host whose jobs run, and the function with which it hosts them."""

    def app(node):
        node.entities.register(Job, **options)

    first = await world.start("first", app, admin_nodes=ADMINS)
    await of_each(first, lambda key: job(key, 30).submit(*steps))
    await asyncio.sleep(1)
    return first, app


async def join(world, first, app):
    """Return a second host, and the keys that it owns."""
    second = await world.start("second", app, contact_nodes=(first.name,), admin_nodes=ADMINS)
    await world.until(lambda: second.node.ready and host_on(first).machine.views.moving())
    return second, [key for key in KEYS if host_on(first).machine.views.is_moving(Key(key))]


def host_on(host):
    return host.node._service(EntitiesService).hosts["job"]


def interruptions(world):
    return [line.text for line in warnings_of(world) if "is interrupted" in line.text]


# --- moves ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_concurrent", [False, True])
@story
async def test_a_key_moves_when_its_reminder_has_returned(world, runs, is_concurrent):
    first, app = await start_jobs(world, LONG_S, 1, concurrent_reminders=is_concurrent)
    second, moving = await join(world, first, app)
    await asyncio.sleep(LONG_S + 5)
    expected = [(key, first.name, 1) for key in KEYS]
    expected += [(key, (second if key in moving else first).name, 1) for key in KEYS]
    assert Counter(runs) == Counter(expected)
    assert await states(second, Job) == {key: ["step"] * 2 for key in KEYS}
    assert not interruptions(world)


@story
async def test_the_old_host_serves_calls_and_casts_and_polls_for_nothing(world, runs, monkeypatch):
    first, app = await start_jobs(world, 3600)
    second, moving = await join(world, first, app)
    await asyncio.sleep(1)
    polls, poll = [], Drain._poll
    monkeypatch.setattr(Drain, "_poll", lambda *arguments: (polls.append(world.now), poll(*arguments)))
    for _ in range(3):
        await asyncio.sleep(50)
        assert set(await of_each(second, lambda key: job(key).where())) == {first.name}
        assert set(await of_each(second, lambda key: job(key).wait(1), 3 * moving)) == {first.name}
    assert not polls
    await second.run(lambda: [cast_method(job(key).hurry) for key in moving])
    await asyncio.sleep(2)
    assert set(await of_each(first, lambda key: job(key).where(), moving)) == {second.name}
    assert len(runs) == len(KEYS)


@story
async def test_the_new_owner_keeps_no_slot_and_counts_no_backlog_for_such_a_key(world, runs):
    def app(node):
        node.entities.register(Job, max_running_reminders=1 if node.name.startswith("second") else None)

    first, _ = await start_jobs(world, 3600)
    second, _ = await join(world, first, app)
    await asyncio.sleep(30)
    assert host_on(second).alarms.backlog().due == 0
    later = range(100, 120)
    await of_each(first, lambda key: job(key).submit(0.1), later)
    await asyncio.sleep(5)
    assert Counter(key for key, *_ in runs) == Counter([*KEYS, *later])
    assert any(host == second.name for _, host, _ in runs)


@story
async def test_a_key_that_returns_to_its_host_keeps_its_run(world, runs):
    first, app = await start_jobs(world, LONG_S)
    second, _ = await join(world, first, app)
    await asyncio.sleep(70)
    await second.restart()
    await asyncio.sleep(70)
    await second.stop()
    await asyncio.sleep(LONG_S)
    assert await states(first, Job) == {key: ["step"] for key in KEYS}
    assert len(runs) == len(KEYS)


@story
async def test_a_call_that_began_late_gets_its_time_and_one_that_hangs_gets_it_once(world, runs):
    first, app = await start_jobs(world, 100, 1)
    began = world.now
    second, (late, hanging, *_) = await join(world, first, app)
    hung = second.run(job(hanging, None).wait, 3600)
    await asyncio.sleep(began + 95 - world.now)
    finished = second.run(job(late, None).wait, 40)
    with pytest.raises(CallError):
        await hung
    assert world.now < began + 101 + LAST_REPLY_S
    assert await finished == first.name
    await asyncio.sleep(5)
    assert await states(first, Job) == {key: ["step"] * 2 for key in KEYS}
    assert len(runs) == 2 * len(KEYS)


@story
async def test_a_stop_gives_a_key_that_waits_for_its_move_one_drain_timeout(world, runs):
    first, app = await start_jobs(world, 3600)
    second, _ = await join(world, first, app)
    await asyncio.sleep(100)
    began = world.now
    await first.stop()
    assert 60 <= world.now - began < 70
    await asyncio.sleep(20)
    assert Counter(runs[len(KEYS) :]) == Counter((key, second.name, 1) for key in KEYS)


@story
async def test_an_operator_ends_a_reminder_that_holds_up_a_move(world, runs):
    first, app = await start_jobs(world, 3600)
    second, (key, *_) = await join(world, first, app)
    await asyncio.sleep(100)
    await first.run(first.node.entities.restart, Job, key)
    await asyncio.sleep(5)
    assert runs[len(KEYS) :] == [(key, second.name, 1)]


@story
async def test_a_cordon_interrupts_the_reminders_of_its_hosts(world, runs):
    hosts = one, two, three = await world.cluster(3, lambda node: node.entities.register(Job))
    await of_each(three, lambda key: job(key, 30).submit(3600))
    await asyncio.sleep(1)
    world.cut(one, two)
    await world.until(lambda: all(host_on(host).machine.views.active == (three.name,) for host in hosts), 100)
    await asyncio.sleep(90)
    assert {key: host for key, host, _ in runs} == dict.fromkeys(KEYS, three.name)


# --- backups ----------------------------------------------------------------------------------------------------------


async def slow_backup(world, host, tmp_path):
    """Return an operator, and its backup at the moment at which the keys are frozen."""
    ops = await operator(world, host, tmp_path / "backup")
    backing_up = ops.back_up()
    await world.until(lambda: host_on(host).reminders.is_paused)
    ops.host.disk.delay = 5
    await world.until(lambda: not host_on(host).pause.count_awaited(), 61)
    return ops, backing_up


@pytest.mark.parametrize(("drain_timeout", "wait_s"), [(10, 10), (3600, 60)])
@story
async def test_a_backup_waits_a_minute_at_most_and_interrupts_nothing(world, runs, tmp_path, drain_timeout, wait_s):
    first, _ = await start_jobs(world, LONG_S, drain_timeout=drain_timeout)
    ops = await operator(world, first, tmp_path / "backup")
    began = world.now
    await ops.back_up()
    assert wait_s <= world.now - began < wait_s + 3
    await asyncio.sleep(LONG_S)
    assert await states(first, Job) == {key: ["step"] for key in KEYS}
    assert len(runs) == len(KEYS)


@story
async def test_the_saves_of_a_frozen_key_wait_and_keep_their_order(world, runs, tmp_path):
    first, app = await start_jobs(world, 65)
    ops, backing_up = await slow_backup(world, first, tmp_path)
    noting = of_each(first, lambda number: job(0, None).note(number), range(3))
    await first.run(job("other").note, "at once")
    await asyncio.sleep(8)
    assert await first.run(job(0).where) == first.name
    assert await states(first, Job) == {"other": ["at once"]}
    assert not backing_up.done()
    ops.host.disk.delay = 0
    await asyncio.gather(backing_up, noting)
    await asyncio.sleep(1)
    assert (await states(first, Job))[0] == [0, 1, 2, "step"]
    assert len(runs) == len(KEYS)

    (host,) = await begin_anew(world, [first], app)
    await (await operator(world, host, ops.file)).restore()
    await asyncio.sleep(70)
    assert Counter(runs[len(KEYS) :]) == Counter((key, host.name, 1) for key in KEYS)


@story
async def test_a_frozen_run_takes_no_further_step_of_its_outbox(world, tmp_path):
    """The backup could have the credit without the debit, which may be refused after the restore."""

    class Transfer(Job):
        @method(atomic=True)
        async def book(self):
            await self.note("booked")

        async def handle_reminder(self, name, steps):
            await asyncio.sleep(*steps)
            await Transfer.ref("account", request_id=idempotency_key()).book()

    host = await world.start("host", lambda node: node.entities.register(Transfer), admin_nodes=ADMINS)
    await host.run(job("transfer", 30).submit, 65)
    ops, backing_up = await slow_backup(world, host, tmp_path)
    await asyncio.sleep(15)
    assert not await states(host, Job) and not backing_up.done()
    ops.host.disk.delay = 0
    await backing_up
    await asyncio.sleep(1)
    assert await states(host, Job) == {"account": ["booked"]}


@pytest.mark.parametrize("end", ["stop", "restart"])
@story
async def test_a_frozen_key_that_has_to_end_saves_and_the_backup_fails(world, tmp_path, monkeypatch, end):
    monkeypatch.setattr(Job, "handoff", lambda self: ["handed over"], raising=False)
    first, _ = await start_jobs(world, 3600)
    ops, backing_up = await slow_backup(world, first, tmp_path)
    ending = asyncio.ensure_future(first.stop() if end == "stop" else first.run(first.node.entities.restart, Job, 0))
    with pytest.raises(Refused, match=r"has had to end an entity.*Run it again"):
        await backing_up
    await ending
    if end == "stop":
        await first.start()
    assert (await states(first, Job))[0] == ["handed over"]
    assert not ops.file.exists()


@story
async def test_a_restore_interrupts_a_reminder_that_holds_up_a_move(world, runs, tmp_path):
    first, app = await start_jobs(world, 3600)
    ops = await operator(world, first, tmp_path / "backup")
    await join(world, first, app)
    await ops.back_up()
    await ops.restore()
    await asyncio.sleep(20)
    assert Counter((key, number) for key, _, number in runs) == {(key, 1): 2 for key in KEYS}
