"""Work for the disk and for other threads goes on while the program keeps the event loop busy."""

import asyncio
import socket
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest

from barrel_p2p import Entity, method, receive, send, sync
from barrel_p2p.disk.worker import LocalWorker
from barrel_p2p.net.discovery.dns import resolve_host
from barrel_p2p.net.inbox import Inbox
from barrel_p2p.support import threads


class Cart(Entity):
    kind = "cart"

    async def init(self, key: int, state: int | None = None) -> None:
        self.count = state or 0

    @method
    async def add(self) -> int:
        self.count += 1
        await self.save(self.count)
        return self.count


@pytest.mark.slow
async def test_a_batch_of_saves_wakes_the_loop_once_and_needs_no_thread_of_python(cluster, monkeypatch):
    node = await cluster.node("alice")
    node.entities.register(Cart)

    def add_to_all():
        return asyncio.gather(*(Cart.ref(key, node=node, timeout=60).add() for key in range(50)))

    await add_to_all()
    await add_to_all()  # the roster has noted the first save by now
    scripts, execute, run, functions = [], LocalWorker.execute, LocalWorker.run, []
    monkeypatch.setattr(LocalWorker, "execute", lambda *given: scripts.append(given[2]) or execute(*given))
    monkeypatch.setattr(LocalWorker, "run", lambda *given: functions.append(given[1]) or run(*given))
    assert await add_to_all() == [3] * 50
    assert 1 <= len(scripts) <= 5  # one, unless a pause of the machine splits the calls
    assert not [function for function in functions if "SqliteFile" in function.__qualname__]


@pytest.fixture
def starved(monkeypatch):
    """Wraps a function, so that it goes on only after an event loop has made way, as an unlucky thread does."""
    paused = threading.Event()
    monkeypatch.setattr(threads, "has_gil", lambda: True)
    monkeypatch.setattr(threads, "time", SimpleNamespace(sleep=lambda _: paused.set()))

    def starved(function):
        def wait_and_call(*arguments, **options):
            paused.clear()
            assert paused.wait(30)
            return function(*arguments, **options)

        return wait_and_call

    return starved


async def test_the_loop_makes_way_for_a_worker(starved):
    with closing(LocalWorker()) as worker:
        assert await worker.run(starved(len), "tea") == 3


async def test_the_loop_makes_way_for_a_lookup(starved, monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", starved(socket.getaddrinfo))
    assert await resolve_host("127.0.0.1") == ["127.0.0.1"]


@pytest.mark.slow
async def test_the_loop_makes_way_for_the_decoder(cluster, starved, monkeypatch):
    alice, bob = await cluster.neighbours("alice", "bob")
    monkeypatch.setattr(Inbox, "_decode", starved(Inbox._decode))
    heavy = [[number] for number in range(20_000)]
    async with bob.process() as pid:
        async with alice.process():
            send(pid, heavy)
        assert await receive(timeout=30) == heavy


def test_the_loop_of_a_client_makes_way_for_its_caller(starved, monkeypatch, tmp_path):
    submit = sync._NodeThread.submit

    def submit_starved(thread, work):
        future = submit(thread, work)
        return SimpleNamespace(result=starved(future.result), cancel=future.cancel)

    monkeypatch.setattr(sync._NodeThread, "submit", submit_starved)
    with sync.client(cookie="secret", discovery_dir=tmp_path) as client:
        assert client.run(asyncio.sleep(0, "tea")) == "tea"


def test_a_long_wait_costs_few_pauses(monkeypatch):
    timers, clock = [], SimpleNamespace(now=0.0)
    loop = SimpleNamespace(time=lambda: clock.now, call_later=lambda *timer: timers.append(timer))
    monkeypatch.setattr(threads, "asyncio", SimpleNamespace(get_running_loop=lambda: loop))
    threads.make_way(lambda: clock.now > 60)
    for delay, callback in timers:
        clock.now += delay
        callback()
    assert len(timers) < 200
