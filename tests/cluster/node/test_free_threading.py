"""A program means the same with the GIL and without it. ``make test-threads`` runs this on Python 3.14t."""

import asyncio
import contextvars
import gc
import queue
import subprocess
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

import barrel_p2p
from barrel_p2p import GenServer, NotInProcess, call, cast, method, offload, receive, self_pid, send
from barrel_p2p._native import has_gil
from barrel_p2p.node import program
from harness.waiting import until

pytestmark = pytest.mark.free_threaded


class Keeper(GenServer):
    async def init(self):
        self.kept = None
        self.casts = []

    async def handle_cast(self, request):
        self.casts.append(request)

    async def handle_call(self, request, from_):
        return self.casts

    @method
    async def keep(self, value) -> None:
        self.kept = value


def many_rows():
    return [[f"row {number}", number / 2] for number in range(50_000)]


async def in_new_thread(function):
    with ThreadPoolExecutor(1) as pool:
        return await asyncio.wrap_future(pool.submit(function))


def test_the_import_leaves_the_gil_as_it_is():
    ask = "getattr(sys, '_is_gil_enabled', lambda: True)()"
    code = f"import sys; before = {ask}; from barrel_p2p._native import has_gil; assert has_gil() == {ask} == before"
    subprocess.run([sys.executable, "-W", "error", "-c", code], check=True, timeout=90)


@pytest.mark.slow
@pytest.mark.parametrize("source", ["message", "offload"])
async def test_a_dropped_value_is_freed_whichever_thread_has_made_it(cluster, source):
    alice, bob = await cluster.neighbours("alice", "bob")
    await Keeper.start(name="keeper", node=bob)
    keeper = Keeper.at(("keeper", bob.name), alice, timeout=60)
    await offload(int, node=bob)
    gc.collect()
    gc.disable()  # A collection would free it too.
    try:
        before = sys.getallocatedblocks()
        if source == "message":
            await keeper.keep(many_rows())
        else:
            await Keeper.at("keeper", bob).keep(await offload(many_rows, node=bob))
        await asyncio.sleep(0.3)  # until the thread is idle
        assert sys.getallocatedblocks() > before + 150_000
        await keeper.keep(None)
        await until(lambda: sys.getallocatedblocks() < before + 50_000, 10)
    finally:
        gc.enable()


@pytest.mark.slow
async def test_a_thread_casts_a_dict_that_another_one_changes(cluster):
    alice, bob = await cluster.neighbours("alice", "bob")
    await Keeper.start(name="keeper", node=bob)
    keeper = ("keeper", bob.name)
    shared = {}

    def send_all():
        for number in range(2000):
            cast(keeper, (number, shared), node=alice)

    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send_all)
        turn = 0
        while not sending.done():
            turn += 1
            shared[turn % 12] = [turn % 12]
            shared.pop((turn + 3 + turn % 2) % 12, None)
        sending.result()
    casts = await call(keeper, "casts", 60, node=alice)
    assert [number for number, _ in casts] == list(range(2000))
    assert all(value == [key] for _, copy in casts for key, value in copy.items())


@pytest.mark.slow
async def test_each_thread_of_a_process_can_use_the_blocking_client(cluster):
    node = await cluster.node("shop")
    await Keeper.start(name="keeper", node=node)
    keeper = ("keeper", node.name)
    client = barrel_p2p.sync.client(cookie=node.options.cookie, discovery_dir=node.options.discovery_dir)

    def use_client():
        client.run(Keeper.at(keeper).keep(1))
        client.cast(keeper, "cast")
        return client.run(call(keeper, "casts"))

    async with node.process():
        try:
            assert await in_new_thread(use_client) == ["cast"]
            with pytest.raises(NotInProcess, match="does not run the event loop"):
                await asyncio.to_thread(call, keeper, "casts")
        finally:
            await asyncio.to_thread(client.close)


async def test_a_new_thread_learns_to_name_its_node(as_process, caplog):
    me = self_pid()
    await asyncio.to_thread(send, me, "from a worker")
    assert await receive(timeout=10) == "from a worker"
    assert not caplog.records
    if getattr(sys.flags, "thread_inherit_context", False):
        await in_new_thread(lambda: send(me, "from a new thread"))
        assert await receive(timeout=10) == "from a new thread"
        assert "Give node=" in caplog.text
    else:
        with pytest.raises(NotInProcess, match="give node="):
            await in_new_thread(lambda: send(me, "from a new thread"))


@pytest.mark.slow
async def test_the_threads_of_a_node_keep_no_variable_of_their_first_user(cluster):
    node = await cluster.node("shop")
    request = contextvars.ContextVar("request")
    ended = threading.Event()

    async def handle():
        request.set(Keeper())
        weakref.finalize(request.get(), ended.set)
        await offload(int, node=node)

    await asyncio.create_task(handle())
    await until(ended.is_set, 10)


@pytest.mark.slow
@pytest.mark.unix("uvloop doesn't run there")
def test_uvloop_loses_no_wakeup():
    import uvloop

    futures = queue.SimpleQueue()

    def wake(loop):
        while (future := futures.get()) is not None:
            loop.call_soon_threadsafe(future.set_result, None)

    async def wait_often():
        loop = asyncio.get_running_loop()
        threading.Thread(target=wake, args=(loop,)).start()
        try:
            async with asyncio.timeout(120):  # Nothing else wakes the loop.
                for _ in range(1000 if has_gil() else 50_000):
                    future = loop.create_future()
                    shielded = asyncio.shield(future)
                    futures.put(future)
                    await shielded
        finally:
            futures.put(None)

    uvloop.run(wait_often())


@pytest.mark.unix("uvloop doesn't run there")
@pytest.mark.parametrize(("version", "is_safe"), [("0.22.1", has_gil()), ("0.23.0", True), ("1.0.0rc1", True)])
def test_an_old_uvloop_is_avoided_or_named_without_the_gil(monkeypatch, caplog, tmp_path, version, is_safe):
    import uvloop

    async def start_node():
        async with barrel_p2p.Node("shop@127.0.0.1", cookie="secret", data_dir=tmp_path, discovery_dir=None):
            pass

    monkeypatch.setattr(uvloop, "__version__", version)
    uvloop.run(start_node())
    assert ("loses wake-ups" not in caplog.text) == is_safe
    assert (program._loop_factory() is uvloop.new_event_loop) == is_safe
