"""An outbox always finishes, pays once, and leaves nothing behind."""

import asyncio
import logging

import pytest

from barrel_p2p import Entity, Overloaded, Refused, idempotency_key, method
from barrel_p2p.entities import wire
from barrel_p2p.entities.atomic import holds, replies
from barrel_p2p.entities.atomic.holds import Holds
from barrel_p2p.entities.atomic.receiver import AckReceiver
from barrel_p2p.entities.atomic.wire import Ack, encode_acks
from barrel_p2p.entities.record.record import decode
from harness.internals import service_behind
from harness.storage.records import count_held, record_of, remember_only, store_of
from harness.stories import story

HOUR = 3600
either_place = pytest.mark.parametrize("is_local", [True, False], ids=["on one node", "on two"])


class Ledger(Entity):
    kind = "ledger"
    events: list = None

    async def init(self, key, state=None):
        self.count = state or 0
        self.events.append("init")

    @method(atomic=True)
    async def book(self, amount=1, size=0):
        self.count += amount
        await self.save(self.count)
        return self.count, bytes(size)

    @method(atomic=True)
    async def pay(self, payee):
        await self.remind_after(idempotency_key(), 0, payload=payee)

    async def handle_reminder(self, name, payee):
        await book(key=payee)

    @method(atomic=True)
    async def rest(self, seconds):
        await asyncio.sleep(0.5)
        self.set_timeout(seconds)

    async def handle_info(self, message):
        self.events.append(str(message))


class Job(Entity):
    """Each test gives it a ``work``."""

    kind = "job"

    async def init(self, key, state=None):
        self.state = state

    @method(atomic=True)
    async def now(self):
        return await self.work()

    @method(atomic=True)
    async def later(self, seconds=0):
        await self.remind_after("work", seconds)

    @method
    async def cancel(self):
        await self.cancel_reminder("work")

    async def handle_reminder(self, name):
        await self.work()


@pytest.fixture(autouse=True)
def events(monkeypatch):
    remember_only(monkeypatch, 1)
    monkeypatch.setattr(Ledger, "events", [])
    return Ledger.events


async def shop(world, work=None, is_local=True):
    """Return the host of the jobs, and that of the ledgers."""
    job = type("Job", (Job,), {"work": work})
    if is_local:
        host = await world.start("both", lambda node: [node.entities.register(kind) for kind in (Ledger, job)])
        return host, host
    names = [world.host(name).name for name in ("jobs", "ledgers")]
    jobs = await world.start("jobs", lambda node: node.entities.register(job), contact_nodes=names)
    ledgers = await world.start("ledgers", lambda node: node.entities.register(Ledger), contact_nodes=names)
    await world.until(lambda: jobs.node.ready and ledgers.node.ready)
    return jobs, ledgers


def book(step=0, size=0, key="shop", timeout=5):
    return Ledger.ref(key, request_id=idempotency_key(step), timeout=timeout).book(1, size)


async def booked(world, host, key="shop"):
    """These calls also displace a reply that isn't held."""
    for _ in range(2):
        count, _ = await host.run(Ledger.ref(key, request_id=world.rng.random(), timeout=30).book, 0)
    return count


@pytest.fixture
def abandons_hold(monkeypatch):
    """A work whose first run ends as if its host had died, and whose second run takes another branch."""

    async def lists_nothing(*_):
        pass

    async def work(self):
        runs.append(self.key)
        if len(runs) == 1:
            await book()
            raise Refused("it has died")

    runs = []
    monkeypatch.setattr(Holds, "failed", lists_nothing)
    return work


async def use_for_hours(world, host, hours):
    for _ in range(hours):
        host.jump_clock(HOUR)
        await asyncio.sleep(16)
        await booked(world, host)


# --- a reply is kept while its outbox runs ----------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("retries", ["repeat the call", "fail before it", "never end"])
@story
async def test_a_hold_lasts_as_long_as_its_reminder(world, monkeypatch, retries):
    runs, is_fixed = [], False
    if retries == "never end":
        monkeypatch.setattr(holds, "HOUR_MS", 16_000)  # A jump of the wall clock fires no timer.

    async def work(self):
        runs.append(world.now)
        if len(runs) == 1 or is_fixed or retries == "repeat the call":
            await book()
        if not is_fixed:
            await asyncio.sleep(HOUR if retries == "never end" else 0)
            raise Refused("not yet")

    host, _ = await shop(world, work)
    await host.run(Job.ref(1).later)
    await use_for_hours(world, host, 28)
    is_fixed = True
    host.kill()
    await host.start()
    await asyncio.sleep(10)
    assert not (await record_of(host, Job, 1)).reminders
    assert await booked(world, host) == 1 and await count_held(host, Ledger, "shop") == 0


@pytest.mark.slow
@story
async def test_a_hold_that_nobody_renews_ends_after_a_day_of_use_and_a_restore_renews_it(
    world, abandons_hold, tmp_path
):
    host, _ = await shop(world, abandons_hold)
    await host.run(Job.ref(1).later)
    await asyncio.sleep(5)
    for _ in range(3):
        await host.stop()
        host.jump_clock(48 * HOUR)
        await host.start()
        await booked(world, host)
    await use_for_hours(world, host, 20)
    assert await count_held(host, Ledger, "shop") == 1
    await host.run(host.node.entities.backup, Ledger, tmp_path / "backup")
    await use_for_hours(world, host, 3)
    assert await count_held(host, Ledger, "shop") == 0
    await host.run(host.node.entities.restore, Ledger, tmp_path / "backup", overwrite=True)
    await use_for_hours(world, host, 3)
    assert await count_held(host, Ledger, "shop") == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_abandoned", [True, False], ids=["abandoned", "of a failing reminder"])
@story
async def test_only_an_abandoned_hold_ends_after_a_day_in_which_nobody_uses_its_key(
    world, events, request, is_abandoned
):
    async def work(self):
        if not events:
            await book()
        raise RuntimeError

    host, _ = await shop(world, request.getfixturevalue("abandons_hold") if is_abandoned else work)
    await host.run(Job.ref(1).later)
    await asyncio.sleep(5)
    for hour in range(27):
        if hour % 10 == 0:
            await host.restart()
        host.jump_clock(HOUR)
        await asyncio.sleep(16)
    assert events == ["init"]
    assert await booked(world, host) == 1
    assert await count_held(host, Ledger, "shop") == (0 if is_abandoned else 1)


@pytest.mark.slow
@story
async def test_aging_does_not_outweigh_the_saves_on_the_other_side_of_a_partition(world, abandons_hold):
    def app(node):
        for kind in Ledger, type("Job", (Job,), {"work": abandons_hold}):
            node.entities.register(kind, on_partition="serve")

    hosts = await world.cluster(2, app)
    await hosts[0].run(Job.ref(1).later)
    await asyncio.sleep(10)
    world.cut(*hosts)
    await asyncio.sleep(40)
    await hosts[0].run(Ledger.ref("shop", timeout=30).book)
    for _ in range(4):
        for host in hosts:
            host.jump_clock(HOUR)
        await asyncio.sleep(16)
    world.heal()
    await world.until(lambda: len(hosts[0].node.members()) == 2)
    await asyncio.sleep(30)
    assert await booked(world, hosts[1]) == 2


@story
async def test_a_call_that_may_be_a_retry_is_refused_only_after_a_write_of_its_process(world, monkeypatch):
    """Until then, any store may still complete the write of an earlier attempt."""

    async def work(self):
        raise Refused("closed")

    async def refuse(request_id):
        with pytest.raises(Refused):
            await host.run(Job.ref(1, request_id=request_id).now)
        return len(writes)

    host, _ = await shop(world, work)
    await host.run(Job.ref(1).later, HOUR)
    writes = []
    write = store_of(host, Job).write
    monkeypatch.setattr(store_of(host, Job), "write", lambda *given: writes.append(given) or write(*given))
    assert [await refuse(request_id) for request_id in (None, None, "first", "second")] == [0, 0, 1, 1]


@pytest.mark.slow
@pytest.mark.parametrize("is_wiped", [True, False], ids=["into an empty store", "over the same state"])
@story
async def test_an_outbox_that_ends_between_two_backups_pays_once(world, monkeypatch, tmp_path, is_wiped):
    async def work(self):
        await book()

    remember_only(monkeypatch, 256)
    host, _ = await shop(world, work)
    await host.run(Job.ref(1).later, 5)
    await host.run(host.node.entities.backup, Job, tmp_path / "jobs")
    await asyncio.sleep(30)
    assert await booked(world, host) == 1 and await count_held(host, Ledger, "shop") == 0
    await host.run(host.node.entities.backup, Ledger, tmp_path / "ledgers")
    await host.stop()
    if is_wiped:
        host.disk.wipe()
    host.jump_clock(72 * HOUR)
    await host.start()
    await host.run(host.node.entities.restore, Ledger, tmp_path / "ledgers")
    await booked(world, host)  # A write drops the replies that have expired.
    await host.run(host.node.entities.restore, Job, tmp_path / "jobs")
    await asyncio.sleep(30)
    assert not (await record_of(host, Job, 1)).reminders
    assert await booked(world, host) == 1


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("has_bug", [False, True])
@story
async def test_a_stop_of_all_hosts_is_no_error_of_an_outbox(world, count, has_bug):
    async def work(self):
        await book(0)
        await asyncio.sleep(2)
        if has_bug:
            raise ZeroDivisionError
        await book(1, timeout=1)

    job = type("Job", (Job,), {"work": work})
    hosts = await world.cluster(count, lambda node: [node.entities.register(kind) for kind in (Ledger, job)])
    for key in range(6):
        await hosts[0].run(Job.ref(key, timeout=30).later)
    await asyncio.sleep(1)
    await asyncio.gather(*(host.stop() for host in hosts))
    errors = [line.text for line in world.log if line.level >= logging.ERROR]
    assert len(errors) == 6 * has_bug and all("ZeroDivisionError" in text for text in errors)
    has_bug = False
    await asyncio.gather(*(host.start() for host in hosts))
    await asyncio.sleep(30)
    assert await booked(world, hosts[0]) == 12


@pytest.mark.slow
@story
async def test_an_outbox_reports_a_missing_host_if_its_own_host_goes_on(world):
    jobs, ledgers = await shop(world, lambda self: book(), is_local=False)
    await ledgers.stop()
    await jobs.run(Job.ref(1).later)
    await world.until(lambda: any(line.level == logging.ERROR and "no living node" in line.text for line in world.log))


@story
async def test_the_end_of_a_run_releases_nothing_until_it_is_certainly_stored(world, monkeypatch):
    """A read may see a write that has reached only a minority, and never takes effect."""

    async def work(self):
        await book()
        raise Refused("not yet")

    async def read_as_finished(kind, row):
        return decode(await read(kind, row)).without_reminder("work").encode()

    host, _ = await shop(world, work)
    await host.run(Job.ref(1).later)
    await asyncio.sleep(10)
    read = store_of(host, Job).read
    monkeypatch.setattr(store_of(host, Job), "read", read_as_finished)
    await asyncio.sleep(30)
    assert await count_held(host, Ledger, "shop") == 1


# --- finished work blocks nobody --------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("end", ["stop", "kill"])
@story
async def test_a_release_survives_its_host_and_starts_no_entity(world, events, end):
    async def work(self):
        await book()
        await asyncio.sleep(5)

    jobs, ledgers = await shop(world, work, is_local=False)
    await jobs.run(Job.ref(1).later)
    await asyncio.sleep(3)
    assert await count_held(ledgers, Ledger, "shop") == 1
    ledgers.kill()
    await asyncio.sleep(5)
    jobs.kill() if end == "kill" else await jobs.stop()
    await ledgers.start()
    await jobs.start()
    await asyncio.sleep(30)
    assert await count_held(ledgers, Ledger, "shop") == 0 and not (await record_of(jobs, Job, 1)).holds
    assert events == ["init"] and not await jobs.run(jobs.node.entities.running, "job")


@pytest.mark.slow
@pytest.mark.parametrize("end", ["cancel", "delete", "replace", "another branch"])
@story
async def test_a_run_that_ends_without_repeating_its_call_releases_the_reply(world, end):
    skips = False

    async def work(self):
        if not skips:
            await book()
            raise RuntimeError

    host, _ = await shop(world, work)
    await host.run(Job.ref(1).later)
    await asyncio.sleep(10)
    assert await count_held(host, Ledger, "shop") == 1
    match end:
        case "cancel":
            await host.run(Job.ref(1).cancel)
        case "delete":
            await host.run(host.node.entities.delete, Job, 1, reminders=True)
        case "replace":
            await host.run(Job.ref(1).later, HOUR)
    skips = end == "another branch"
    await host.restart()
    await asyncio.sleep(30)
    assert await count_held(host, Ledger, "shop") == 0 and await booked(world, host) == 1


@pytest.mark.slow
@story
async def test_finished_reminders_take_no_room_while_a_late_call_could_still_arrive(world):
    host, _ = await shop(world, lambda self: book(size=100_000, timeout=None))
    await asyncio.gather(*(host.run(Job.ref(key).later, 20) for key in range(20)))
    await host.restart()  # The next processes can't know whether these have begun the reminders.
    await asyncio.sleep(30)
    assert await booked(world, host) == 20


# --- no run waits for its own replies ---------------------------------------------------------------------------------


@pytest.mark.costly
@pytest.mark.slow
@either_place
@story
async def test_runs_that_have_filled_a_key_go_on_after_an_outage(world, is_local):
    is_down = True

    async def work(self):
        await book("own", key=self.key)
        await book("reserve", 50_000)
        if is_down:
            raise Refused("no payments at present")
        await book("confirm", 50_000)

    jobs, _ = await shop(world, work, is_local)
    await asyncio.gather(*(jobs.run(Job.ref(key).later) for key in range(24)))
    await asyncio.sleep(10)
    assert await booked(world, jobs) < 24
    is_down = False
    await asyncio.sleep(60)
    assert await booked(world, jobs) == 48


@story
async def test_a_run_that_fills_a_key_alone_gets_an_error_that_names_the_limit(world):
    async def work(self):
        for step in range(20):
            try:
                await book(step, 100_000, timeout=None)
            except Overloaded as error:
                return ends.append((step, str(error)))

    ends = []
    host, _ = await shop(world, work)
    await host.run(Job.ref(1).later)
    await world.until(lambda: ends, 30)
    ((steps, text),) = ends
    assert steps == 11 and "4096 replies or 512 KiB" in text


# --- retries have jitter ----------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("payments", [1, 5])
@story
async def test_outboxes_that_call_each_other_at_the_same_time_finish(world, payments):
    host, _ = await shop(world)
    await asyncio.gather(*(host.run(Ledger.ref(key).pay, key ^ 1) for key in range(6) for _ in range(payments)))
    await asyncio.sleep(120)
    assert [await host.run(host.node.entities.state, Ledger, key) for key in range(6)] == [payments] * 6


# --- bookkeeping runs no user code ------------------------------------------------------------------------------------


@either_place
@story
async def test_a_deleted_entity_stays_deleted(world, events, is_local):
    async def work(self):
        await book()
        await Ledger.ref("shop").book()
        await asyncio.sleep(0.5)

    jobs, ledgers = await shop(world, work, is_local)
    await booked(world, jobs)
    await jobs.run(Job.ref(1).later)
    await asyncio.sleep(0.4)
    await ledgers.run(ledgers.node.entities.delete, Ledger, "shop")
    await asyncio.sleep(20)
    assert events == ["init"] and not (await record_of(ledgers, Ledger, "shop")).encode()


@either_place
@story
async def test_messages_that_the_entity_does_not_see_neither_cancel_nor_delay_its_timeout(world, events, is_local):
    caller, _ = await shop(world, is_local=is_local)
    await booked(world, caller)
    rest = Ledger.ref("shop", request_id="rest").rest
    resting, dropped = caller.run(rest, 3), caller.run(Ledger.ref("shop").book)
    await asyncio.sleep(0.2)
    dropped.cancel()
    await resting
    await asyncio.sleep(2)
    await caller.run(rest, 3)  # The record answers this retry.
    assert events == ["init"]
    await asyncio.sleep(1.2)
    assert events == ["init", "timeout"]


@pytest.mark.slow
@either_place
@pytest.mark.parametrize(("count", "size"), [(200, 0), (12, 300_000)])
@story
async def test_more_calls_than_a_key_can_pin_keep_their_order(world, monkeypatch, is_local, count, size):
    monkeypatch.setattr(replies, "MAX_PINNED", 50)
    caller, ledgers = await shop(world, is_local=is_local)
    if not is_local:
        world.link(caller, ledgers).latency_ms = 100
    ledger = Ledger.ref("shop", timeout=60)
    answers = await caller.run(lambda: asyncio.gather(*(ledger.book(1, size) for _ in range(count))))
    assert [number for number, _ in answers] == list(range(1, count + 1))


@pytest.mark.slow
@story
async def test_new_keys_share_one_message_for_their_acknowledgements(world, monkeypatch):
    caller, _ = await shop(world, is_local=False)
    heard, sizes = AckReceiver.heard, []
    monkeypatch.setattr(AckReceiver, "heard", lambda *given: sizes.append(len(given[3])) or heard(*given))
    await asyncio.gather(*(caller.run(Ledger.ref(key).book) for key in range(50)))
    await asyncio.sleep(3)
    assert sizes == [50]


@pytest.mark.slow
@story
async def test_malformed_acknowledgements_change_nothing(world):
    caller, ledgers = await shop(world, is_local=False)
    await caller.run(Ledger.ref("shop").book)
    good = encode_acks([Ack([b""], {b"x": 1 << 60}, [b""])])
    damaged = [good[:place] + world.rng.randbytes(1) + good[place + 1 :] for place in range(len(good))]
    messages = [(wire.ACKS, 1, keys, data) for keys in (["shop"], [], 7) for data in (good, b"", "text", *damaged)]
    for message in (*messages, (wire.ACKS,), (wire.ACKED, 1, b"\1"), (wire.ACKED, [], None)):
        await caller.run(service_behind(caller.node.entities).send, "ledger", ledgers.name, message)
    assert await booked(world, caller) == 1
    assert not [line for line in world.log if line.level > 30]
