"""``cast_method`` runs each kind of method once, also when a pool stops or an entity moves."""

import asyncio

import pytest

from barrel_p2p import Entity, GenServer, Refused, cast_method, method, receive, self_pid, spawn, via
from barrel_p2p.servers import method_calls
from harness.logs import warnings_of
from harness.stories import story

NOTES = via("pool", "notes")
done = []


@pytest.fixture(autouse=True)
def nothing_done():
    done.clear()


async def work(number, seconds):
    await asyncio.sleep(seconds)
    done.append(number)
    return object()  # It could not be sent.


class Notes(GenServer):
    @method
    async def plain(self, number: int, seconds: float = 0.05):
        return await work(number, seconds)

    @method(concurrent=True)
    async def concurrent(self, number: int, seconds: float = 0.05):
        return await work(number, seconds)

    @method(max_concurrency=2)
    async def limited(self, number: int, seconds: float = 0.05):
        return await work(number, seconds)

    @method(cancellable=True)
    async def cancellable(self, number: int, seconds: float = 0.05):
        return await work(number, seconds)

    @method(concurrent=True)
    async def for_ever(self):
        await asyncio.sleep(0.01)
        cast_method(Notes.at(self_pid()).for_ever)

    @method
    async def fail(self, *, refuses: bool):
        raise Refused("sold out") if refuses else OSError("the disk is full")

    @method
    async def home(self):
        return self_pid().node

    @method
    async def items(self):
        yield 1


class Diary(Notes, Entity):
    kind = "diary"

    async def init(self, key, state=None):
        pass

    @method(atomic=True)
    async def atomic(self, number: int, seconds: float = 0.05):
        await self.save(number)
        return await work(number, seconds)


METHODS = ["plain", "concurrent", "limited", "cancellable"]


async def serve(node):
    node.entities.register(Diary)
    await Notes.start(name=NOTES)
    await Notes.start(name="notes")


@pytest.mark.slow
@pytest.mark.parametrize("is_local", [True, False])
@pytest.mark.parametrize("role", ["server", "pool", "entity"])
@story
async def test_casts_run_in_order_and_only_the_log_tells_of_failures(world, role, is_local):
    async def program():
        notes = {"server": Notes.at(("notes", host.name)), "pool": Notes.at(NOTES), "entity": Diary.ref(1)}[role]
        cast_method(notes.plain, 1)
        cast_method(notes.plain, "two")
        cast_method(notes.fail, refuses=True)
        cast_method(notes.plain, seconds=0.0, number=3)
        await notes.home()
        assert done == [1, 3]
        cast_method(notes.fail, refuses=False)
        cast_method(Notes.at("nobody").plain, 4)
        with pytest.raises(TimeoutError):
            await receive(timeout=1)

    (host,) = await world.cluster(1, serve)
    sender = host if is_local else await world.client(contact_nodes=[host.name])
    await sender.run(program)
    for text in "wrong arguments", "sold out", "the disk is full":
        assert [line.node for line in warnings_of(world, text)] == [host.name]


@pytest.mark.parametrize("name", METHODS)
@story
async def test_a_pool_finishes_the_casts_that_it_has_accepted_and_no_later_ones(world, name):
    def program():
        notes = Notes.at(NOTES)
        cast_method(getattr(notes, name), 0, 2.0)
        for number in range(1, 20):
            cast_method(getattr(notes, name), number)
        cast_method(notes.for_ever)

    (host,) = await world.cluster(1, serve)
    await host.run(program)
    await host.stop()
    assert sorted(done) == list(range(20))
    assert not warnings_of(world, "unfinished casts")


@pytest.mark.slow
@pytest.mark.parametrize("name", [*METHODS, "atomic"])
@story
async def test_an_entity_moves_during_a_steady_flow_of_casts(world, name):
    async def flow():
        for number in range(200):
            cast_method(getattr(Diary.ref(1), name), number)
            await asyncio.sleep(0.02)

    hosts = await world.cluster(3, serve)
    home = world.host(await hosts[0].run(lambda: Diary.ref(1, timeout=30).home()))
    flowing = next(host for host in hosts if host is not home).run(flow)
    await asyncio.sleep(1)
    await home.stop()
    assert len(done) < 200
    await flowing
    await world.until(lambda: len(done) >= 200)
    assert sorted(done) == list(range(200))
    assert done == sorted(done) or name in ("concurrent", "limited")


@pytest.mark.parametrize(
    ("target", "text"),
    [
        (Diary.ref(1).items, "it is a stream"),
        (Diary.ref(1, request_id="a").atomic, "ignore the request_id"),
        (Notes().plain, "the method of a handle"),
        (Notes.plain, "the method of a handle"),
    ],
)
def test_what_cannot_be_cast_raises(target, text):
    with pytest.raises(TypeError, match=text):
        cast_method(target)


@pytest.mark.parametrize("role", ["server", "pool", "entity"])
@story
async def test_casts_beyond_the_limit_of_running_calls_wait_while_other_messages_go_on(world, role, monkeypatch):
    async def program():
        notes = {"server": Notes.at("notes"), "pool": Notes.at(NOTES), "entity": Diary.ref(1)}[role]
        await notes.home()
        for number in range(10):
            cast_method(notes.concurrent, number, 1 + number / 100)
        cast_method(notes.limited, 10, 1.5)
        await notes.home()
        assert done == []
        await asyncio.sleep(1.5)
        assert done == [0, 1, 2]
        await asyncio.sleep(5)

    monkeypatch.setattr(method_calls, "MAX_RUNNING", 3)
    (host,) = await world.cluster(1, serve)
    await host.run(program)
    done.remove(10)
    assert done == list(range(10))


@pytest.mark.slow
@pytest.mark.parametrize("role", ["pool", "entity"])
@story
async def test_a_graceful_stop_loses_no_cast_that_waits_for_room(world, role, monkeypatch):
    monkeypatch.setattr(method_calls, "MAX_RUNNING", 2)
    hosts = await world.cluster(3, serve)
    notes = Notes.at(NOTES) if role == "pool" else Diary.ref(1, timeout=60)
    home = world.hosts[await hosts[0].run(notes.home)]
    for number in range(12):
        await home.run(cast_method, notes.concurrent, number, 0.5)
    await asyncio.sleep(0.1)
    await home.stop()
    await asyncio.sleep(10)
    assert sorted(done) == list(range(12))


@story
async def test_max_mailbox_bounds_the_casts_that_wait(world, monkeypatch):
    class Bounded(Notes):
        max_mailbox = 4

    async def program():
        notes = Notes.at(await Bounded.start())
        for number in range(30):
            cast_method(notes.concurrent, number, 1)
            await asyncio.sleep(0.001)
            assert number - len(done) < 2 + 4

    monkeypatch.setattr(method_calls, "MAX_RUNNING", 2)
    (host,) = await world.cluster(1)
    await host.run(spawn, program)
    await world.until(lambda: len(done) == 30)


@pytest.mark.parametrize("role", ["server", "pool", "entity"])
@story
async def test_a_full_server_refuses_a_call_although_casts_of_its_method_wait(world, role, monkeypatch):
    async def program():
        notes = {"server": Notes.at("notes"), "pool": Notes.at(NOTES), "entity": Diary.ref(1)}[role]
        await notes.home()
        for number in range(4):
            cast_method(notes.concurrent, number, 1)
        with pytest.raises(Refused, match="2 calls are running"):
            await notes.concurrent(4)
        await asyncio.sleep(3)

    monkeypatch.setattr(method_calls, "MAX_RUNNING", 2)
    (host,) = await world.cluster(1, serve)
    await host.run(program)
    assert sorted(done) == [0, 1, 2, 3]
