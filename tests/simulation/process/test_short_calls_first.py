"""A short call doesn't wait for the large calls and replies of other servers, and a timer stalls no server."""

import asyncio
import io
import weakref
from contextvars import Context

import pytest

from barrel_p2p import GenServer, cast, entity, method, receive, self_pid, send, send_after, sendable, spawn, stop, via
from barrel_p2p.testing.world import connection
from harness.stories import story

SIZE = 140_000  # Other signals may pass it.
RATE = 10 * SIZE
COUNT = 40  # They take four seconds.
LONG_S = 100


@pytest.fixture(autouse=True)
def small_window(monkeypatch):
    monkeypatch.setattr(connection, "WINDOW", SIZE)


class Store(GenServer):
    async def init(self, key=None):
        self.seen = []

    async def handle_info(self, message):
        self.seen.append(message)

    async def handle_cast(self, request):
        self.seen.append(request)

    @method
    async def put(self, number, data=b""):
        self.seen.append(number)

    @method
    async def get(self, number):
        self.seen.append(number)
        return bytes(SIZE)

    @method
    async def log(self):
        return self.seen

    @method
    async def arm(self, to):
        send_after(0.3, to or self_pid(), "tick")

    @method(concurrent=True)
    async def ask_later(self, other):
        await asyncio.sleep(0.5)
        await Store.at(other).put(0)


async def slow_pair(world):
    web, worker = await world.cluster(2, send_high_water=SIZE // 2, send_hard_limit=30 * SIZE)
    world.link(web, worker).bandwidth = RATE
    world.link(worker, web).bandwidth = RATE
    return web, worker


async def two_addresses(kind, worker):
    if kind == "entity":
        worker.node.entities.register("store", Store)
        return entity("store", 1), entity("store", 2)
    if kind == "pool":
        await Store.start(name=via("pool", "store"))
        return via("pool", "store"), via("pool", "store")
    if kind == "registry":
        names = via("registry", "album"), via("registry", "cache")
        for name in names:
            await Store.start(name=name)
        return names
    pids = await Store.start(name="album"), await Store.start(name="cache")
    return pids if kind == "pid" else (("album", worker.name), ("cache", worker.name))


@pytest.mark.slow
@pytest.mark.parametrize("in_process", [True, False])
@pytest.mark.parametrize("kind", ["pid", "name", "registry", "pool", "entity"])
@story
async def test_a_short_call_goes_before_large_calls_that_have_no_order_with_it(world, kind, in_process):
    async def program():
        album, cache = (Store.at(address, web.node, timeout=LONG_S) for address in addresses)
        await asyncio.gather(album.log(), cache.log())
        upload = asyncio.gather(*(album.put(number, bytes(SIZE)) for number in range(COUNT)))
        await asyncio.sleep(0.5)
        await asyncio.wait_for(cache.put(-1), 0.5)
        await upload

    web, worker = await slow_pair(world)
    addresses = await worker.run(two_addresses, kind, worker)
    await asyncio.sleep(10)
    await web.run(lambda: asyncio.create_task(program(), context=None if in_process else Context()))


@pytest.mark.parametrize("in_process", [True, False])
@story
async def test_calls_to_one_server_keep_their_order_by_pid_and_by_name(world, in_process):
    async def program():
        by_pid = Store.at(pid, web.node, timeout=LONG_S)
        by_name = Store.at(("store", worker.name), web.node, timeout=LONG_S)
        stores = [by_name if number % 5 > 2 else by_pid for number in range(COUNT)]
        await asyncio.gather(*(store.put(at, bytes(at % 2 * SIZE)) for at, store in enumerate(stores)))
        assert await by_pid.log() == list(range(COUNT))

    web, worker = await slow_pair(world)
    pid = await worker.run(Store.start, name="store")
    await web.run(lambda: asyncio.create_task(program(), context=None if in_process else Context()))


@pytest.mark.slow
@pytest.mark.parametrize("has_rival", [False, True])
@pytest.mark.parametrize("kind", ["pid", "registry", "entity"])
@story
async def test_waiting_calls_keep_their_order_when_their_process_is_suspended(world, kind, has_rival):
    async def call_after_filling_a_mailbox(store):
        full = spawn(read_slowly, max_mailbox=1)
        for _ in range(3):
            send(full, "a line for the log")
        await store.put(8)

    async def read_slowly():
        while True:
            await asyncio.sleep(0.2)
            await receive()

    async def program():
        uploads = [store.put(number, bytes(SIZE)) for number in range(8)]
        await asyncio.gather(*uploads, call_after_filling_a_mailbox(store))
        assert await store.log() == list(range(9))

    web, worker = await slow_pair(world)
    address, other = await worker.run(two_addresses, kind, worker)
    await asyncio.sleep(10)
    store, rival = Store.at(address, timeout=LONG_S), Store.at(other, timeout=LONG_S)
    await web.run(lambda: asyncio.gather(store.log(), rival.log()))
    running = web.run(program)
    if has_rival:
        await web.run(lambda: asyncio.gather(*(rival.put(number, bytes(SIZE)) for number in range(20))))
    await running


@story
async def test_calls_by_one_name_keep_their_order_when_its_server_is_replaced(world):
    async def replace():
        await stop(name)
        await Store.start(name=name)

    async def program():
        other = Store.at(await worker.run(Store.start), timeout=LONG_S)
        store = Store.at(name, timeout=LONG_S)
        ahead = asyncio.gather(*(other.put(number, bytes(SIZE)) for number in range(COUNT)))
        uploads = asyncio.gather(*(store.put(number, bytes(SIZE)) for number in range(3)))
        await asyncio.sleep(0.5)
        await worker.run(replace)
        await asyncio.sleep(1)
        await asyncio.gather(ahead, uploads, store.put("commit"))
        assert await store.log() == [0, 1, 2, "commit"]

    web, worker = await slow_pair(world)
    name = via("registry", "store")
    await worker.run(Store.start, name=name)
    await asyncio.sleep(3)
    await web.run(program)


@story
async def test_a_short_result_passes_the_large_results_of_other_rpcs(world):
    async def zeros(size):
        return bytes(size)

    def ask(size, timeout):
        return web.node.rpc(worker.name, "store", "zeros", [size], timeout=timeout)

    async def program():
        results = asyncio.gather(*(ask(SIZE, LONG_S) for _ in range(COUNT)))
        await asyncio.sleep(0.5)
        assert await ask(0, 0.5) == b""
        await results

    web, worker = await slow_pair(world)
    worker.node.export(zeros, module="store")
    await web.run(program)


@story
async def test_the_rpcs_of_a_process_keep_their_order_whatever_their_sizes(world):
    seen = []

    async def note(number, data):
        seen.append(number)

    def ask(number):
        return web.node.rpc(worker.name, "store", "note", [number, bytes(number % 2 * SIZE)], timeout=LONG_S)

    web, worker = await slow_pair(world)
    worker.node.export(note, module="store")
    await web.run(lambda: asyncio.gather(*map(ask, range(2 * COUNT))))
    assert seen == list(range(2 * COUNT))


@story
async def test_a_result_stays_behind_what_a_helper_has_sent_to_its_caller(world):
    async def deliver(caller):
        sent = asyncio.Event()

        async def helper():
            send(caller, bytes(SIZE))
            sent.set()

        spawn(helper)
        await sent.wait()

    async def program():
        await web.node.rpc(worker.name, "store", "deliver", [self_pid()])
        assert await receive(timeout=0) == bytes(SIZE)

    web, worker = await slow_pair(world)
    worker.node.export(deliver, module="store")
    await web.run(program)


async def with_blocked_reader(world, reader, store):
    """Return the calls of a node that has stopped reading their replies."""
    fetching = reader.run(lambda: asyncio.gather(*map(store.get, range(10))))
    await asyncio.sleep(0.002)
    reader.block(5)
    return fetching


@pytest.mark.parametrize("kind", ["pid", "name", "entity"])
@story
async def test_a_timer_does_not_make_a_server_wait_for_a_slow_reader(world, kind):
    web, worker = await slow_pair(world)
    address, _ = await worker.run(two_addresses, kind, worker)
    await asyncio.sleep(10)
    store = Store.at(address, timeout=LONG_S)
    await web.run(store.arm, "album" if kind == "name" else None)
    fetching = await with_blocked_reader(world, web, store)
    await asyncio.sleep(1)
    seen = await asyncio.wait_for(worker.run(store.log), 1)
    assert seen[-1] == "tick"
    await fetching


@story
async def test_the_calls_of_a_concurrent_method_do_not_wait_with_its_server(world):
    web, worker = await slow_pair(world)
    pid, other = await worker.run(two_addresses, "pid", worker)
    store = Store.at(pid, timeout=LONG_S)
    asking = worker.run(store.ask_later, other)
    fetching = await with_blocked_reader(world, web, store)
    await asyncio.sleep(0.1)
    await worker.run(cast, pid, "a cast waits for the deferred calls")
    await asyncio.wait_for(asking, 1)
    await fetching


@story
async def test_a_server_keeps_no_message_of_a_timer_that_it_has_handled(world):
    class Job: ...

    class Slow(GenServer):
        async def handle_info(self, message):
            await asyncio.sleep(0.1)

    async def program():
        pid = await Slow.start()
        for _ in range(10):
            job = Job()
            jobs.add(job)
            send_after(0.01, pid, job)

    jobs = weakref.WeakSet()
    [host] = await world.cluster(1)
    await host.run(program)
    await asyncio.sleep(5)
    assert not jobs


@sendable("Tests.Upload", dump=lambda upload: {"data": upload.file.read()}, load=lambda fields: Upload(fields["data"]))
class Upload:
    def __init__(self, data):
        self.file = io.BytesIO(data)


class Album(GenServer):
    async def init(self, key=None):
        pass

    @method
    async def add(self, uploads):
        return len(uploads[0].file.read())


@pytest.mark.slow
@pytest.mark.parametrize("size", [10, SIZE])
@pytest.mark.parametrize("kind", ["pid", "registry", "pool", "entity", "rpc"])
@story
async def test_a_waiting_call_runs_no_dump_to_learn_its_size(world, kind, size):
    async def start():
        worker.node.entities.register("album", Album)
        worker.node.export(lambda uploads: len(uploads[0].file.read()), module="album", name="add")
        for registry in "registry", "pool":
            await Album.start(name=via(registry, registry))
        return await Album.start()

    def add(upload):
        if kind == "rpc":
            return web.node.rpc(worker.name, "album", "add", [[upload]], LONG_S)
        address = {"pid": pid, "entity": entity("album", 1)}.get(kind) or via(kind, kind)
        return Album.at(address, timeout=LONG_S).add([upload])

    async def program():
        for _ in range(25):  # They congest the connection.
            send(("nobody", worker.name), bytes(SIZE))
        return await asyncio.gather(*(add(Upload(bytes(size))) for _ in range(10)))

    web, worker = await slow_pair(world)
    pid = await worker.run(start)
    await asyncio.sleep(10)
    assert await web.run(program) == [size] * 10


@story
async def test_nor_does_a_cast_that_waits_for_its_entity(world):
    class Archive(Album):
        async def handle_cast(self, upload):
            sizes.append(len(upload.file.read()))

    sizes = []
    web, worker = await world.cluster(2)
    await worker.run(worker.node.entities.register, "archive", Archive)
    await web.run(cast, entity("archive", 1), Upload(bytes(10)))
    await world.until(lambda: sizes)
    assert sizes == [10]
