"""A program that awaits wherever it can never loses its connection, and one slow peer delays no other."""

import asyncio
from contextvars import Context
from itertools import product

import pytest

from barrel_p2p import (
    CallTimeout,
    GenServer,
    NodeDown,
    Refused,
    RemoteError,
    batched,
    cast,
    cast_method,
    entity,
    global_,
    method,
    receive,
    self_pid,
    send,
    spawn_monitor,
    stop,
    via,
)
from barrel_p2p.testing.world import connection
from harness.costs import work_of_async
from harness.internals import kernel_of, runtime_of
from harness.logs import warnings_of
from harness.stories import story

SIZE = 70_000
#: Fewer than the values of one batch fit.
LIMITS = {"send_high_water": SIZE, "send_hard_limit": 25 * SIZE}
BLOCKED_S = 2
LONG_S = 100


@pytest.fixture(autouse=True)
def small_window(monkeypatch):
    monkeypatch.setattr(connection, "WINDOW", 2 * SIZE)


def value(number):
    return bytearray([number % 256]) * SIZE


class Model(GenServer):
    async def init(self, key=None):
        self.seen = []

    async def handle_cast(self, request):
        self.seen.append(request)

    @method
    async def log(self):
        seen, self.seen = self.seen, []
        return seen

    @method
    async def take(self, number, data):
        self.seen.append(number)
        return data == value(number)

    @method
    async def plain(self, number):
        self.seen.append(number)
        return value(number)

    @method(concurrent=True)
    async def concurrent(self, number, seconds=0):
        self.seen.append(number)
        await asyncio.sleep(seconds)
        return value(number)

    @method(max_concurrency=32)
    async def in_batch(self, number):
        self.seen.append(number)
        return await self._values(number)

    @batched(32, wait=0.01)
    async def _values(self, numbers):
        return list(map(value, numbers))

    @method(concurrent=True)
    async def items(self, count):
        for number in range(count):
            yield value(number)

    @method
    async def push(self, to, number):
        send(to, value(number))

    @method(concurrent=True)
    async def push_concurrently(self, to, number):
        send(to, value(number))


async def take(number, data):
    return data == value(number)


async def give(number, seconds):
    await asyncio.sleep(seconds)
    return value(number)


async def spawned(program):
    """Unlike a block, a spawned process can be suspended at any await."""
    spawn_monitor(program)
    assert (await receive())[-1] == "normal"


class Scene:
    """Large values travel from ``source`` to ``slow``. Each node has the same server."""

    async def start(self, world):
        self.source, self.slow, self.other = hosts = await world.cluster(3, **LIMITS)
        self.pids = {}
        for host in hosts:
            self.pids[host] = await host.run(Model.start, name=via("pool", host.name) if host is self.slow else None)
            await host.run(host.node.entities.register, host.name.partition("@")[0], Model)
            host.node.export(take, module="model")
            host.node.export(give, module="model")
        await asyncio.sleep(10)
        world.link(self.source, self.slow).bandwidth = 1000 * SIZE
        self.channel = self._channel()
        return self

    def _channel(self):
        return kernel_of(self.source.node).channels[self.slow.name]

    def assert_unharmed(self):
        assert self._channel() is self.channel
        assert not runtime_of(self.source.node).send_queues

    def address(self, kind, host):
        if kind == "entity":
            return entity(host.name.partition("@")[0], 1)
        return self.pids[host] if kind == "pid" else via(kind, host.name)

    async def movable(self, kind):
        """An entity that moves to ``other`` when ``source`` stops."""
        for host in (self.source, self.other):
            await host.run(host.node.entities.register, "moving", kind)
        await asyncio.sleep(10)
        key = next(key for key in range(100) if self.source.node.entities.owner("moving", key) == self.source.name)
        model = kind.at(entity("moving", key), timeout=LONG_S)
        await self.slow.run(model.log)
        return model

    async def send(self, count, send_one):
        """The same process calls a bystander."""

        async def program():
            calls = asyncio.gather(*(send_one(number, value(number)) for number in range(count)))
            await asyncio.sleep(0.1)
            await asyncio.wait_for(Model.at(self.pids[self.other]).log(), BLOCKED_S / 2)
            assert all(await calls)

        self.slow.block(BLOCKED_S)
        await self.source.run(program)

    async def fetch(self, program, kind="pid"):
        """A bystander calls the same server."""
        fetching = self.slow.run(program)
        self.source.block(0.1)  # The requests leave before their node falls silent.
        await asyncio.sleep(0.05)
        self.slow.block(BLOCKED_S)
        await asyncio.sleep(0.5)
        model = Model.at(self.address(kind, self.source), timeout=BLOCKED_S / 2)
        assert await self.other.run(model.take, -1, value(-1))
        await fetching


async def calls(scene, count, kind, sender="process"):
    model = Model.at(scene.address(kind, scene.slow), scene.source.node, timeout=LONG_S)

    def send_one(*arguments):
        if sender == "many processes":
            return scene.source.run(model.take, *arguments)
        return asyncio.create_task(model.take(*arguments), context=Context() if sender == "no process" else None)

    await scene.source.run(model.log)
    await scene.send(count, send_one)
    assert await scene.source.run(model.log) == list(range(count))


async def gathered_in_spawned_process(scene, count, kind):
    async def program():
        calls = [model.take(number, value(number)) for number in range(count)]
        bystander = asyncio.wait_for(Model.at(scene.pids[scene.other]).take(0, value(0)), BLOCKED_S / 2)
        assert all(await asyncio.gather(*calls, bystander))

    model = Model.at(scene.address(kind, scene.slow), timeout=LONG_S)
    await scene.source.run(model.log)
    scene.slow.block(BLOCKED_S)
    await scene.source.run(spawned, program)
    assert await scene.source.run(model.log) == list(range(count))


async def rpcs(scene, count):
    node = scene.source.node
    await scene.send(count, lambda *arguments: node.rpc(scene.slow.name, "model", "take", arguments, timeout=LONG_S))


async def replies(scene, count, kind, name):
    async def program():
        assert await asyncio.gather(*map(getattr(model, name), range(count))) == list(map(value, range(count)))

    model = Model.at(scene.address(kind, scene.source), timeout=LONG_S)
    await scene.slow.run(model.log)
    await scene.fetch(program, kind)
    assert [number for number in await scene.slow.run(model.log) if number >= 0] == list(range(count))


async def streams(scene, count):
    async def read():
        items = Model.at(scene.pids[scene.source], timeout=LONG_S).items(count // 5)
        assert [item async for item in items] == list(map(value, range(count // 5)))

    await scene.fetch(lambda: asyncio.gather(*(read() for _ in range(5))))


async def short_streams(scene, count):
    async def read():
        items = Model.at(scene.pids[scene.source], timeout=LONG_S).items(1)
        assert [item async for item in items] == [value(0)]

    await scene.fetch(lambda: asyncio.gather(*(read() for _ in range(count))))


async def answers_to_casts(scene, count, kind, name):
    """A cast is never deferred, so the whole server waits."""

    async def program():
        for number in range(count):
            cast_method(getattr(model, name), self_pid(), number)
        for number in range(count):
            assert await receive(timeout=LONG_S) == value(number)

    model = Model.at(scene.address(kind, scene.source))
    await scene.slow.run(model.log)
    await scene.slow.run(program)


async def topics(scene, count):
    async def read():
        scene.slow.node.pubsub.subscribe("frames")
        for number in range(count):
            assert await receive() == value(number)

    async def publish(*_):
        for number in range(count):
            await scene.source.node.pubsub.publish("frames", value(number))
        return True

    reading = scene.slow.run(read)
    await asyncio.sleep(1)
    await scene.send(1, publish)
    await reading


WAYS = [
    *((calls, kind, sender) for kind in ("pid", "registry", "pool", "entity") for sender in ("process", "no process")),
    (calls, "pid", "many processes"),
    *((gathered_in_spawned_process, kind) for kind in ("pid", "registry", "entity")),
    (rpcs,),
    *((replies, kind, name) for kind in ("pid", "entity") for name in ("plain", "concurrent", "in_batch")),
    (streams,),
    (short_streams,),
    *((answers_to_casts, kind, name) for kind in ("pid", "entity") for name in ("push", "push_concurrently")),
    (topics,),
]


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS, ids=lambda way: "-".join((way[0].__name__, *way[1:])))
@story
async def test_many_large_values_pass_a_slow_reader_at_a_linear_cost(world, way):
    transfer, *arguments = way
    scene = await Scene().start(world)
    few = await work_of_async(transfer(scene, 10, *arguments))
    many = await work_of_async(transfer(scene, 100, *arguments))
    scene.assert_unharmed()
    assert not warnings_of(world, "send_hard_limit")
    assert many.calls < 12 * few.calls
    assert many.peak_bytes < 12 * few.peak_bytes


@pytest.mark.slow
@pytest.mark.parametrize("by_rpc", [False, True])
@story
async def test_replies_beyond_their_budget_fail_only_their_own_calls(world, by_rpc):
    def ask(number):
        if by_rpc:
            return scene.slow.node.rpc(scene.source.name, "model", "give", [number, 1])
        return Model.at(scene.pids[scene.source]).concurrent(number, 1)

    scene = await Scene().start(world)
    results = await scene.slow.run(lambda: asyncio.gather(*map(ask, range(100)), return_exceptions=True))
    errors = [result for number, result in enumerate(results) if result != value(number)]
    assert 0 < len(errors) <= 50
    assert all(isinstance(error, (Refused, RemoteError)) and "send_hard_limit" in str(error) for error in errors)
    assert await scene.slow.run(ask, 7) == value(7)
    scene.assert_unharmed()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["pid", "entity"])
@story
async def test_calls_that_a_server_puts_off_keep_their_order_with_casts(world, kind):
    async def program():
        answers = []
        for number in range(30):
            if number % 5 == 4:
                cast(scene.address(kind, scene.source), number)
            else:
                answers.append(asyncio.create_task([model.plain, model.concurrent, model.in_batch][number % 3](number)))
                await asyncio.sleep(0)
        await asyncio.gather(*answers)
        return await model.log()

    scene = await Scene().start(world)
    model = Model.at(scene.address(kind, scene.source))
    await scene.slow.run(model.log)
    assert await scene.slow.run(program) == list(range(30))


@story
async def test_an_entity_drops_the_calls_that_expire_while_they_are_deferred(world):
    scene = await Scene().start(world)
    model = Model.at(scene.address("entity", scene.source), timeout=BLOCKED_S / 2)
    await scene.slow.run(model.log)
    await scene.fetch(lambda: asyncio.gather(*map(model.plain, range(30)), return_exceptions=True), "entity")
    await asyncio.sleep(1)
    assert (await scene.other.run(model.log))[-1] == -1


@pytest.mark.slow
@pytest.mark.parametrize("stop_s", [0.005, 0.5, BLOCKED_S + 0.1, BLOCKED_S + 0.2])
@story
async def test_a_moving_entity_leaves_what_it_has_deferred_to_its_successor(world, stop_s):
    noted = []

    class Moving(Model):
        @method
        async def note(self, number):
            noted.append(number)
            await asyncio.sleep(0.01)

    async def program():
        answers = asyncio.gather(*map(model.plain, range(10)))
        await asyncio.sleep(0.001)
        for number in range(30):
            cast_method(model.note, number)
        assert await answers == list(map(value, range(10)))

    scene = await Scene().start(world)
    model = await scene.movable(Moving)
    fetching = scene.slow.run(program)
    await asyncio.sleep(0.002)
    scene.slow.block(BLOCKED_S)
    await asyncio.sleep(stop_s)
    await scene.source.stop()
    await fetching
    await asyncio.sleep(10)
    assert noted == list(range(30))


@pytest.mark.slow
@story
async def test_a_moving_entity_takes_the_deferred_call_that_an_open_call_needs(world):
    released = asyncio.Event()
    timeouts = []

    class Latch(Model):
        @method(concurrent=True)
        async def wait(self):
            await released.wait()

        async def handle_info(self, message):
            timeouts.append(message)

        @method
        async def plain(self, number):
            self.set_timeout(BLOCKED_S / 2)
            return value(number)

        @method
        async def release(self):
            released.set()

    scene = await Scene().start(world)
    model = await scene.movable(Latch)
    waiting = scene.other.run(model.wait)
    await asyncio.sleep(1)
    fetching = scene.slow.run(lambda: asyncio.gather(*map(model.plain, range(10)), model.release()))
    await asyncio.sleep(0.002)
    scene.slow.block(BLOCKED_S)
    await asyncio.sleep(0.1)
    await asyncio.gather(scene.source.stop(), fetching, waiting)
    assert not timeouts
    assert not warnings_of(world, "drain_timeout")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["pid", "entity"])
@story
async def test_no_call_overtakes_the_cast_of_a_slow_caller(world, kind):
    async def program():
        answers = asyncio.gather(*map(model.plain, range(10)))
        await asyncio.sleep(0.001)
        cast_method(model.take, 10, b"")
        has_cast.set()
        await answers

    has_cast = asyncio.Event()
    scene = await Scene().start(world)
    model = Model.at(scene.address(kind, scene.source))
    await scene.slow.run(model.log)
    fetching = scene.slow.run(program)
    await has_cast.wait()
    scene.slow.block(BLOCKED_S)
    await asyncio.sleep(0.5)
    assert await scene.source.run(model.log) == list(range(11))
    await fetching


@pytest.mark.slow
@story
async def test_a_spawned_process_does_not_run_ahead_of_the_calls_of_its_tasks(world):
    async def program():
        buffer, answers = bytearray(), []
        for number in range(10):
            buffer[:] = value(number)
            answers.append(asyncio.create_task(model.take(number, buffer)))
            await asyncio.sleep(0)
        cast(scene.pids[scene.slow], 10)
        assert all(await asyncio.gather(*answers))

    scene = await Scene().start(world)
    model = Model.at(scene.pids[scene.slow])
    await scene.source.run(spawned, program)
    assert await scene.source.run(model.log) == list(range(11))


@story
async def test_the_senders_in_a_line_take_turns(world):
    scene = await Scene().start(world)
    model = Model.at(scene.address("pool", scene.slow))
    flood = scene.source.run(lambda: asyncio.gather(*(model.take(number, value(number)) for number in range(100))))
    await asyncio.sleep(0.005)
    assert len(await scene.source.run(model.log)) < 30
    await flood


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["blocked", "killed", "disconnected"])
@story
async def test_each_wait_in_a_line_ends(world, fault):
    async def program():
        tasks = [asyncio.create_task(model.take(0, value(0)), context=Context()) for _ in range(40)]
        await asyncio.sleep(0.1)
        for task in tasks[20::2]:
            task.cancel()
        if fault == "killed":
            scene.slow.kill()
        elif fault == "disconnected":
            scene.source.node.disconnect(scene.slow.name)
        return (await asyncio.gather(*tasks, return_exceptions=True))[21::2]

    scene = await Scene().start(world)
    model = Model.at(scene.pids[scene.slow], scene.source.node, timeout=1 if fault == "blocked" else None)
    scene.slow.block(BLOCKED_S)
    results = await scene.source.run(program)
    assert set(map(type, results)) == {{"blocked": CallTimeout, "killed": NodeDown, "disconnected": bool}[fault]}
    await asyncio.sleep(2 * BLOCKED_S)
    assert not runtime_of(scene.source.node).send_queues


@pytest.mark.slow
@pytest.mark.parametrize("by_rpc", [False, True])
@story
async def test_a_request_that_suspends_nobody_is_encoded_at_once_until_the_channel_is_crowded(world, by_rpc):
    async def ask(number):
        buffer[:] = value(number)
        if by_rpc:
            return await scene.source.node.rpc(scene.slow.name, "model", "take", [number, buffer])
        return await Model.at(scene.pids[scene.slow], scene.source.node).take(number, buffer)

    async def program():
        tasks = [asyncio.create_task(ask(number), context=None if by_rpc else Context()) for number in range(10)]
        return await asyncio.gather(*tasks)

    buffer = bytearray()
    scene = await Scene().start(world)
    assert all(await scene.source.run(program))


@pytest.mark.slow
@story
async def test_a_call_times_out_at_a_channel_that_others_have_crowded(world):
    async def flood():
        for number in range(20):
            cast(scene.pids[scene.slow], value(number))

    scene = await Scene().start(world)
    scene.slow.block(BLOCKED_S)
    await scene.source.run(flood)
    with pytest.raises(CallTimeout):
        await scene.source.run(Model.at(scene.pids[scene.slow], timeout=BLOCKED_S / 2).take, 0, value(0))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["registry", "global", "entity"])
@story
async def test_a_call_in_a_line_follows_its_name(world, kind):
    class Leaving(Model):
        @method
        async def where(self, data):
            return self_pid().node

    scene = await Scene().start(world)
    world.link(scene.source, scene.slow).bandwidth = 20 * SIZE
    if kind == "entity":
        for host in (scene.slow, scene.other):
            await host.run(host.node.entities.register, "leaving", Leaving)
        await asyncio.sleep(10)
        key = next(key for key in range(100) if scene.slow.node.entities.owner("leaving", key) == scene.slow.name)
        name = entity("leaving", key)
    else:
        name = global_("leaving") if kind == "global" else via(kind, "leaving")
        await scene.slow.run(Leaving.start, name=name)
    model = Leaving.at(name, timeout=LONG_S)
    await scene.source.run(model.where, b"")
    sent = scene.channel.connection.stats()["bytes_sent"]
    answers = scene.source.run(lambda: asyncio.gather(*(model.where(value(0)) for _ in range(100))))
    await asyncio.sleep(0.1)
    if kind == "entity":
        await scene.slow.stop()
    else:
        await scene.slow.run(name.unregister, runtime_of(scene.slow.node))
        await scene.other.run(Leaving.start, name=name)
    assert (await answers)[50:] == [scene.other.name] * 50
    assert scene.channel.connection.stats()["bytes_sent"] - sent < 50 * SIZE


@story
async def test_one_huge_reply_keeps_no_other_from_its_channel(world):
    class Zeros(GenServer):
        @method
        async def make(self, size):
            return bytes(size)

    scene = await Scene().start(world)
    first, second = [Zeros.at(await scene.source.run(Zeros.start)) for _ in range(2)]
    answers = await scene.slow.run(lambda: asyncio.gather(first.make(100 * SIZE), second.make(SIZE)))
    assert list(map(len, answers)) == [100 * SIZE, SIZE]
    scene.assert_unharmed()


@story
async def test_a_short_call_passes_at_a_channel_that_others_have_crowded(world):
    async def flood():
        for _ in range(4):
            cast(scene.pids[scene.slow], bytes(5 * SIZE))

    scene = await Scene().start(world)
    world.link(scene.source, scene.slow).bandwidth = 5 * SIZE
    other = Model.at(await scene.slow.run(Model.start), timeout=1)
    await scene.source.run(flood)
    assert await scene.source.run(other.log) == []


KINDS = {"pid": "call", "entity": "call", "pool": "pool call", "rpc": "rpc"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bulk", "small"),
    [(bulk, small) for bulk in ("pid", "entity", "pool") for small in KINDS if KINDS[bulk] != KINDS[small]],
)
@story
async def test_a_backlog_holds_up_no_other_kind_of_request(world, bulk, small):
    async def program():
        model = Model.at(scene.address(bulk, scene.slow), timeout=LONG_S)
        await model.log()
        upload = asyncio.gather(*(model.take(number, value(number)) for number in range(100)))
        await asyncio.sleep(0.5)
        if small == "rpc":
            await scene.source.node.rpc(scene.slow.name, "model", "take", [0, b""], timeout=1)
        else:
            await asyncio.wait_for(Model.at(scene.address(small, scene.slow)).log(), 1)
        assert not upload.done()
        assert all(await upload)

    scene = await Scene().start(world)
    world.link(scene.source, scene.slow).bandwidth = 20 * SIZE
    await scene.source.run(program)


@story
async def test_a_call_begins_after_the_casts_of_its_own_process_have_left(world):
    async def program():
        model = Model.at(scene.pids[scene.slow], timeout=BLOCKED_S / 2)
        for number in range(20):
            cast_method(model.take, number, value(number))
        assert await model.take(0, value(0))

    scene = await Scene().start(world)
    scene.slow.block(BLOCKED_S)
    await scene.source.run(program)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["pid", "entity"])
@story
async def test_a_timeout_fires_after_the_callers_of_deferred_calls_have_left(world, kind):
    timeouts = []

    class Idling(Model):
        @method
        async def arm(self):
            self.set_timeout(0.1)
            return bytes(10 * SIZE)

        async def handle_info(self, message):
            timeouts.append(message)

    async def program():
        calls = [model.arm(), model.arm(), Idling.at(address, timeout=0.2).in_batch(0)]
        *_, late = await asyncio.gather(*calls, return_exceptions=True)
        assert isinstance(late, CallTimeout)

    scene = await Scene().start(world)
    await scene.source.run(scene.source.node.entities.register, "idling", Idling)
    address = entity("idling", 1) if kind == "entity" else await scene.source.run(Idling.start)
    model = Idling.at(address, timeout=LONG_S)
    await scene.slow.run(model.log)
    world.link(scene.source, scene.slow).bandwidth = 5 * SIZE
    await scene.slow.run(program)
    await asyncio.sleep(10)
    assert timeouts == ["timeout"]


@pytest.mark.slow
@pytest.mark.parametrize("beside", ["replies", "items"])
@story
async def test_no_reply_frees_a_server_that_a_cast_has_suspended(world, beside):
    class Pushing(Model):
        @method
        async def push(self, to, number):
            send(to, value(number))
            await asyncio.sleep(0.002)

        @method(concurrent=True)
        async def pause(self, seconds):
            await asyncio.sleep(seconds)

        @method(concurrent=True)
        async def token(self, seconds):
            await asyncio.sleep(seconds)
            yield "token"

    async def ask(seconds):
        if beside == "replies":
            return await model.pause(seconds)
        return [token async for token in model.token(seconds)]

    async def program():
        answers = asyncio.gather(*(ask(0.5 + number / 500) for number in range(100)))
        await asyncio.sleep(0.2)
        for number in range(100):
            cast_method(model.push, self_pid(), number)
        for number in range(100):
            assert await receive(timeout=LONG_S) == value(number)
        await answers

    scene = await Scene().start(world)
    world.link(scene.source, scene.slow).bandwidth = 20 * SIZE
    model = Pushing.at(await scene.source.run(Pushing.start), timeout=LONG_S)
    await scene.slow.run(program)
    scene.assert_unharmed()


@pytest.mark.slow
@story
async def test_a_stream_starves_no_call_of_its_reader_at_a_busy_server(world):
    class Busy(Model):
        @method
        async def work(self):
            await asyncio.sleep(0.01)

    async def read():
        assert len([item async for item in model.items(200)]) == 200

    async def keep_busy():
        while not reading.done():
            await model.work()

    scene = await Scene().start(world)
    world.link(scene.source, scene.slow).bandwidth = 20 * SIZE
    pid = await scene.source.run(Busy.start)
    model = Busy.at(pid, timeout=LONG_S)
    reading = asyncio.ensure_future(scene.slow.run(read))
    working = asyncio.gather(scene.other.run(keep_busy), scene.other.run(keep_busy))
    await asyncio.sleep(1)
    assert await scene.slow.run(Busy.at(pid, timeout=1).log) == []
    await asyncio.gather(reading, working)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "way"), [*product(["pid", "entity", "pool"], ["call", "stream"]), ("node", "rpc")])
@story
async def test_the_request_of_a_server_begins_after_its_own_replies_have_left(world, kind, way):
    class Asking(Model):
        @method
        async def ask(self):
            if way == "rpc":
                return await scene.source.node.rpc(scene.slow.name, "model", "take", [0, value(0)], timeout=1)
            asked = Model.at(scene.address(kind, scene.slow), timeout=1)
            if way == "stream":
                return [item async for item in asked.items(1)]
            return await asked.take(0, value(0))

    scene = await Scene().start(world)
    model = Asking.at(await scene.source.run(Asking.start), timeout=LONG_S)
    assert await scene.other.run(model.ask)
    world.link(scene.source, scene.slow).bandwidth = 6 * SIZE
    download = asyncio.gather(*(scene.slow.run(model.concurrent, number, 0.05) for number in range(20)))
    await asyncio.sleep(0.1)
    assert await scene.other.run(model.ask)
    await download
    scene.assert_unharmed()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["pid", "entity"])
@story
async def test_a_call_of_a_pool_begins_after_the_requests_of_its_own_process_have_left(world, kind):
    async def program():
        model = Model.at(scene.address(kind, scene.slow), timeout=LONG_S)
        await model.log()
        world.link(scene.source, scene.slow).bandwidth = 6 * SIZE
        upload = asyncio.gather(*(model.take(number, value(number)) for number in range(12)))
        await asyncio.sleep(0.1)
        assert await Model.at(scene.address("pool", scene.slow), timeout=1).take(0, value(0))
        await upload

    scene = await Scene().start(world)
    await scene.source.run(program)


@story
async def test_a_stopped_server_ends_after_its_replies_have_left(world):
    async def download():
        return await asyncio.gather(*(model.concurrent(number, 0.05) for number in range(20)))

    scene = await Scene().start(world)
    world.link(scene.source, scene.slow).bandwidth = 2 * SIZE
    model = Model.at(scene.pids[scene.source], timeout=LONG_S)
    replies = scene.slow.run(download)
    await asyncio.sleep(0.3)
    await scene.source.run(stop, scene.pids[scene.source])
    await scene.source.stop()
    assert await replies == list(map(value, range(20)))


@story
async def test_an_instance_stays_in_its_pool_while_its_end_waits_for_its_replies(world):
    scene = await Scene().start(world)
    pool = scene.address("pool", scene.source)
    pid = await scene.source.run(Model.start, name=pool)
    await asyncio.sleep(10)
    world.link(scene.source, scene.slow).bandwidth = 2 * SIZE
    model = Model.at(pool, timeout=LONG_S)
    replies = asyncio.gather(*(scene.slow.run(model.concurrent, number, 0.05) for number in range(20)))
    await asyncio.sleep(0.3)
    stopping = asyncio.ensure_future(scene.source.run(stop, pid))
    await asyncio.sleep(1)
    assert not stopping.done()
    assert await scene.other.run(pool.whereis, runtime_of(scene.other.node)) == pid
    await asyncio.gather(stopping, replies)


@pytest.mark.slow
@pytest.mark.parametrize("uses_pool", [False, True])
@pytest.mark.parametrize("kind", ["pid", "entity", "registry"])
@story
async def test_the_calls_of_a_process_keep_their_order_while_their_node_is_suspect(world, kind, uses_pool):
    async def program():
        calls = []
        for number, step in enumerate(["call", "call", "cast"] * 2):
            if step == "cast":
                cast_method(model.take, -1, value(0) * 3)
            else:
                calls.append(asyncio.create_task(model.take(number, value(0) * 3)))
            await asyncio.sleep(0)
        await asyncio.gather(*calls)
        return await model.log()

    scene = await Scene().start(world)
    registered = via("registry", "model")
    await scene.slow.run(Model.start, name=registered)
    await asyncio.sleep(10)
    model = Model.at(registered if kind == "registry" else scene.address(kind, scene.slow), timeout=LONG_S)
    await scene.source.run(model.log)
    if uses_pool:  # A pool ends the line for a suspect node.
        await scene.source.run(Model.at(scene.address("pool", scene.slow)).log)
    scene.slow.freeze(7 if kind == "registry" else 10)  # The registry drops its names before ten seconds.
    seen = await scene.source.run(program)
    assert [number for number in seen if number >= 0] == [0, 1, 3, 4]
