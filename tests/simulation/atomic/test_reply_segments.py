"""A key remembers each external id for a day, however many it gets, and whatever fails between its rows."""

import asyncio
from contextlib import suppress
from random import Random

import pytest

from barrel_p2p import CallError, Entity, Refused, StateUnavailable, method
from barrel_p2p.entities.atomic import archive, replies
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record import segments
from barrel_p2p.testing.world import Killed, World
from harness.costs import work_of_async
from harness.samples import seeds
from harness.storage.database import Database
from harness.storage.records import record_of, store_of
from harness.stories import story

HOUR = 3600
either_store = pytest.mark.parametrize("make_store", [lambda: None, Database], ids=["embedded", "database"])


class Counter(Entity):
    kind = "counter"

    async def init(self, key, state=None):
        self.count = state or 0

    @method(atomic=True)
    async def add(self, amount=1, padding=0):
        self.count += amount
        await self.save(self.count)
        return self.count, bytes(padding)

    @method(atomic=True)
    async def echo(self, value):
        return value


@pytest.fixture
def small_segments(monkeypatch):
    monkeypatch.setattr(replies, "MAX_SETTLED", 2)
    monkeypatch.setattr(archive, "MAX_INDEX_BYTES", 200)  # An index has at most four segments.


def cluster(world, size=1, store=None, **options):
    return world.cluster(size, lambda node: node.entities.register(Counter, store=store), **options)


async def add(request_id, key="ann", **arguments):
    count, _ = await Counter.ref(key, timeout=120, request_id=request_id).add(**arguments)
    return count


async def add_all(request_ids, key="ann", **arguments):
    return [await add(each, key, **arguments) for each in request_ids]


async def segment_rows(host):
    async def listed():
        return [row async for row in store_of(host, Counter).keys(Counter.kind) if segments.is_segment(row)]

    return await host.run(listed)


async def keys(host):
    async def listed():
        return [key async for key in host.node.entities.keys(Counter)]

    return await host.run(listed)


class Faults:
    """Strikes the owner of the key at random times, and also right before and after the write of a segment."""

    def __init__(self, world, hosts, monkeypatch):
        self.world, self.hosts, self.rng = world, hosts, Random(world.seed)
        self.is_on = True
        self.between_rows = 0
        self._turn = asyncio.Lock()
        self._place = None
        self._reached = asyncio.Event()
        write = segments.Segments.write

        async def trapped(*arguments):
            await self._reach("before")
            await write(*arguments)
            await self._reach("after")

        monkeypatch.setattr(segments.Segments, "write", trapped)

    async def _reach(self, place):
        if place == self._place:
            self._place = None
            self.between_rows += 1
            self._reached.set()
            await asyncio.sleep(0.01)  # A frozen host goes on from here, when its successor has written other segments.

    async def strike(self, client):
        while self.is_on:
            self._reached.clear()
            self._place = self.rng.choice(["before", "after", None])
            with suppress(TimeoutError):
                async with asyncio.timeout(self.rng.uniform(0, 5)):
                    await self._reached.wait()
            self._place = None
            owner = self.world.hosts.get(client.node.entities.owner(Counter, "ann")) or self.hosts[0]
            await self.rng.choice([self._crash, self._crash, self._freeze, self._cut, self._restart])(owner)
            await self.world.until(lambda: all(host.node.ready for host in self.hosts), 300)

    async def _crash(self, host):
        self.rng.choice([host.kill, host.power_off])()
        await asyncio.sleep(self.rng.choice([0, 25]))
        await host.start()

    async def _freeze(self, host):
        host.freeze(25)
        await asyncio.sleep(26)

    async def _cut(self, host):
        self.world.partition([host], [other for other in self.world.hosts.values() if other is not host])
        await asyncio.sleep(25)
        self.world.heal()

    async def _restart(self, host):
        await host.restart()


@pytest.mark.slow
@either_store
@pytest.mark.parametrize("seed", seeds(2, for_release=200))
def test_each_retry_gets_the_first_reply_whatever_fails(seed, make_store, small_segments, monkeypatch):
    async def play(world):
        hosts = await cluster(world, 3, make_store())
        client = await world.client(contact_nodes=[host.name for host in hosts])
        faults, first, sent = Faults(world, hosts, monkeypatch), {}, []
        striking = asyncio.ensure_future(faults.strike(client))

        async def call(rng):
            while len(sent) < 120 or faults.between_rows < 2:
                is_retry = sent and rng.random() < 0.3
                request_id = rng.choice(sent) if is_retry else len(sent)
                if not is_retry:
                    sent.append(request_id)
                with suppress(CallError, Killed):
                    count = await client.run(add, request_id)
                    assert first.setdefault(request_id, count) == count
                await asyncio.sleep(rng.uniform(0, 2))

        await asyncio.gather(*(call(Random(seed * 10 + number)) for number in range(3)))
        faults.is_on = False
        await striking
        counts = await client.run(add_all, sent)
        assert sorted(counts) == list(range(1, len(sent) + 1))
        assert {request_id: counts[request_id] for request_id in first} == first
        assert await keys(hosts[0]) == ["ann"]

    World(seed).play(play, limit=2 * HOUR)


@pytest.mark.slow
@story
async def test_a_busy_key_keeps_a_small_record_and_reads_nothing_for_a_new_id(world):
    store = Database()
    (host,) = await cluster(world, store=store)
    counts = await host.run(add_all, range(1000))
    assert len(store.rows["counter", Key("ann").row()][1]) < 8000
    assert len(await segment_rows(host)) == 1000 // replies.MAX_SETTLED

    await host.run(host.node.entities.restart, Counter, "ann")
    reads, read = [], store.read

    async def counted(kind, key):
        reads.extend([key] if segments.is_segment(key) else [])
        return await read(kind, key)

    store.read = counted
    await host.run(add_all, range(1000, 1200))
    assert len(reads) == 4  # Fifteen segments have four indexes.
    assert await host.run(add_all, range(0, 1000, 50)) == counts[::50]
    with pytest.raises(Refused, match="other arguments"):
        await host.run(add, 1, amount=2)


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_the_work_for_a_call_does_not_grow_with_the_ids_of_its_key(world):
    (host,) = await cluster(world, store=Database())
    await host.run(add, "first")
    early = await work_of_async(host.run(add_all, range(256)))
    await host.run(add_all, range(256, 4096))
    late = await work_of_async(host.run(add_all, range(4096, 4352)))
    assert late.calls < 1.1 * early.calls


@pytest.mark.slow
@story
async def test_a_retry_just_before_the_expiry_keeps_the_reply_for_its_own_retries(world, small_segments):
    (host,) = await cluster(world)
    await host.run(add_all, range(5))
    host.jump_clock(24 * HOUR - 30)
    assert await host.run(add, 0) == 1
    host.jump_clock(60)
    assert await host.run(add, 0) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("padding", "options"), [(1_500_000, {}), (40_000, {"max_message": 100_000})])
@story
async def test_large_replies_push_no_id_out(world, padding, options):
    host, *_ = await cluster(world, 2, **options)
    counts = await host.run(add_all, range(4), padding=padding)
    assert await host.run(add_all, range(4), padding=padding) == counts == [1, 2, 3, 4]


@pytest.mark.slow
@either_store
@story
async def test_ids_expire_after_a_day_and_leave_no_row(world, make_store, small_segments):
    (host,) = await cluster(world, store=make_store())

    async def echo_all(request_ids, value):
        return [await Counter.ref("bob", request_id=each).echo(value) for each in request_ids]

    await host.run(add_all, range(10))
    await host.run(echo_all, range(10), "without a state")
    host.jump_clock(23.9 * HOUR)
    assert await host.run(add_all, [0, *range(10, 20)]) == [1, *range(11, 21)]
    host.jump_clock(2 * HOUR)
    await asyncio.sleep(700)
    assert await host.run(add_all, [1, 10]) == [21, 11]
    host.jump_clock(26 * HOUR)
    await asyncio.sleep(700)
    assert await segment_rows(host) == []
    assert await host.run(store_of(host, Counter).read, "counter", Key("bob").row()) is None
    assert await host.run(add, 10) == 22 and not (await record_of(host, Counter, "ann")).chains


@pytest.mark.slow
@either_store
@story
async def test_a_deletion_takes_the_segments_of_its_key_only(world, make_store, small_segments):
    host, *_ = await cluster(world, 3, make_store())
    await host.run(add_all, range(20), "bob")
    of_bob = await segment_rows(host)
    await host.run(add_all, range(20))
    await host.run(host.node.entities.delete, Counter, "ann")
    assert await segment_rows(host) == of_bob
    assert await host.run(add, 3) == 1 and await host.run(add, 3, "bob") == 4


@pytest.mark.slow
@pytest.mark.parametrize("rounds", [1, 2], ids=["a backup", "a backup of a restored key"])
@story
async def test_an_old_backup_restores_the_ids_for_another_day(world, small_segments, tmp_path, rounds):
    (host,) = await cluster(world)
    await host.run(add_all, ["expired", *range(-9, 0)], amount=0)
    host.jump_clock(12 * HOUR)
    counts = await host.run(add_all, range(20))
    host.jump_clock(14 * HOUR)
    await asyncio.sleep(60)
    for number in range(rounds):
        assert await host.run(host.node.entities.backup, Counter, tmp_path / "backup") == 1
        await host.stop()
        host.disk.wipe()
        host.jump_clock(7 * 24 * HOUR)
        await host.start(auto_init=True)
        restored = await host.run(host.node.entities.restore, Counter, tmp_path / "backup")
        assert (restored.written, restored.skipped) == (1, 0)
        counts += await host.run(add_all, range(20 + 10 * number, 30 + 10 * number))
    host.jump_clock(23 * HOUR)
    await asyncio.sleep(60)
    assert await host.run(add_all, range(len(counts))) == counts
    assert await host.run(add, "expired") == len(counts) + 1
    host.jump_clock(27 * HOUR)
    await asyncio.sleep(60)
    assert await segment_rows(host) == []


@pytest.mark.slow
@story
async def test_a_restore_keeps_the_later_ids_of_a_key_whose_state_it_leaves(world, small_segments, tmp_path):
    (host,) = await cluster(world)
    counts = await host.run(add_all, range(10))
    await host.run(host.node.entities.backup, Counter, tmp_path / "backup")
    await host.run(add_all, range(10, 20), amount=0)
    await host.run(host.node.entities.restore, Counter, tmp_path / "backup")
    assert await host.run(add_all, range(10)) == counts
    with pytest.raises(Refused, match="other arguments"):
        await host.run(add, 11)

    await host.run(add_all, range(20, 30))
    await host.run(host.node.entities.restore, Counter, tmp_path / "backup", overwrite=True)
    assert await host.run(add_all, [0, 25]) == [1, 11]  # The effects of the later ids are gone, and so are the ids.


@pytest.mark.slow
@story
async def test_a_backup_of_a_busy_key_has_the_id_of_each_effect_in_it(world, small_segments, tmp_path):
    host, *_ = await cluster(world, 3)
    adding = host.run(add_all, range(60))
    for number in range(3):
        await asyncio.sleep(0.1)
        await host.run(host.node.entities.backup, Counter, tmp_path / str(number))
    await adding
    for number in range(3):
        await host.run(host.node.entities.delete, Counter, "ann")
        await host.run(host.node.entities.restore, Counter, tmp_path / str(number))
        assert await host.run(add_all, range(60)) == list(range(1, 61))


@pytest.mark.slow
@story
async def test_a_lost_segment_is_an_error_until_it_would_have_expired(world, small_segments, tmp_path):
    store = Database()
    (host,) = await cluster(world, store=store)
    await host.run(add_all, range(10))
    for row in await segment_rows(host):
        del store.rows["counter", row]
    await host.run(host.node.entities.restart, Counter, "ann")
    with pytest.raises(StateUnavailable, match="can't tell whether this request_id has run"):
        await host.run(Counter.ref("ann", request_id=0).add)
    assert await host.run(add, None) == 11
    assert await host.run(host.node.entities.backup, Counter, tmp_path / "backup") == 1
    host.jump_clock(24 * HOUR)
    assert await host.run(add, "later") == 12
