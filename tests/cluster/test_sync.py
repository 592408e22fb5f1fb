"""``barrel_p2p.sync.client``: calls from threads and forked workers."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import barrel_p2p
from barrel_p2p import (
    NOREPLY,
    ConfigError,
    EncodeError,
    Exit,
    GenServer,
    NotConnected,
    Refused,
    call,
    receive,
    reply,
    self_pid,
)
from barrel_p2p.node import client as client_module
from barrel_p2p.testing import LocalCluster
from barrel_p2p.testing.local import COOKIE
from harness.async_tests import async_fixture
from harness.waiting import LIMIT, until

DESK = ("desk", "node1@127.0.0.1")


class Desk(GenServer):
    async def init(self) -> None:
        self.notes: list[Any] = []
        self.waiting: list[Any] = []

    async def handle_cast(self, note: Any) -> None:
        self.notes.append(len(note) if isinstance(note, bytes) else note)

    async def handle_call(self, request: Any, from_: Any) -> Any:
        match request:
            case "who":
                return from_[0].node
            case "notes":
                return self.notes
            case ("meet", count):
                self.waiting.append(from_)
                if len(self.waiting) == count:
                    for each in self.waiting:
                        reply(each, each[0].node)
                return NOREPLY
        raise Refused("closed")


@async_fixture
async def options(tmp_path: Path) -> AsyncIterator[dict[str, Any]]:
    """The options of a client that finds ``DESK``."""
    async with LocalCluster(1, directory=tmp_path):
        await Desk.start(name="desk")
        yield {"cookie": COOKIE, "discovery_dir": str(tmp_path / "discovery")}


def client_threads() -> int:
    return sum(thread.name == "barrel_p2p-client" for thread in threading.enumerate())


@pytest.mark.free_threaded
async def test_threads_share_one_node_that_starts_at_the_first_use(options: dict[str, Any]) -> None:
    def program() -> None:
        with barrel_p2p.sync.client(**options) as cluster, ThreadPoolExecutor(8) as threads:
            assert client_threads() == 0
            names = set(threads.map(lambda _: cluster.call(DESK, ("meet", 8), LIMIT), range(8)))
            assert names == {cluster.node.name}
            with pytest.raises(Refused, match="closed"):
                cluster.call(DESK, "open", LIMIT)
            with pytest.raises(EncodeError):
                cluster.cast(DESK, object())
            cluster.close()
            assert client_threads() == 0
            assert cluster.call(DESK, "who", LIMIT) not in names
        assert client_threads() == 0

    await asyncio.to_thread(program)


@pytest.mark.slow
@pytest.mark.free_threaded
async def test_casts_keep_their_order_and_wait_for_a_congested_channel(options: dict[str, Any]) -> None:
    def program() -> None:
        with barrel_p2p.sync.client(send_high_water=1 << 16, send_hard_limit=1 << 20, **options) as cluster:
            cluster.call(DESK, "who", LIMIT)
            sizes = [200_000 + number if number % 2 else number for number in range(200)]
            for size in sizes:
                cluster.cast(DESK, bytes(size))
            assert cluster.call(DESK, "notes", LIMIT) == sizes

    await asyncio.to_thread(program)


@pytest.mark.free_threaded
async def test_a_coroutine_runs_as_a_process(options: dict[str, Any]) -> None:
    cluster = barrel_p2p.sync.client(**options)
    waits = threading.Event()

    async def who() -> bool:
        return bool(await call(DESK, "who", LIMIT) == self_pid().node == cluster.node.name)

    async def blocks() -> None:
        cluster.call(DESK, "who")

    async def wait() -> None:
        waits.set()
        await receive()

    def program() -> None:
        with cluster, ThreadPoolExecutor(1) as threads:
            assert cluster.run(who())
            assert threads.submit(lambda: cluster.run(call(DESK, "notes", LIMIT))).result() == []
            with pytest.raises(ConfigError, match="would wait for itself"):
                cluster.run(blocks())
            with pytest.raises(TypeError, match="takes a coroutine"):
                cluster.run(who)  # type: ignore[arg-type]
            waiting = threads.submit(cluster.run, wait())
            assert waits.wait(LIMIT)
            cluster.close()
            with pytest.raises(Exit, match="shutdown"):
                waiting.result(LIMIT)

    await asyncio.to_thread(program)


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt])
def test_an_exit_in_a_coroutine_ends_only_its_caller(tmp_path: Path, kind: type[BaseException]) -> None:
    async def leave() -> None:
        raise kind(3)

    with barrel_p2p.sync.client(cookie=COOKIE, discovery_dir=tmp_path) as cluster:
        node = cluster.node
        with pytest.raises(kind, match="3"):
            cluster.run(leave())
        assert cluster.run(asyncio.sleep(0, "on")) == "on" and cluster.node is node


def test_a_stream_is_refused_with_advice() -> None:
    async def stream() -> AsyncIterator[int]:
        yield 1

    with pytest.raises(TypeError, match="read it with `async for`"):
        barrel_p2p.sync.client(cookie=COOKIE).run(stream())  # type: ignore[arg-type]


async def test_a_failed_start_is_tried_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ConfigError, match="cookei"):
        barrel_p2p.sync.client(cookei="secret")  # type: ignore[call-arg]
    cluster = barrel_p2p.sync.client(cookie=COOKIE, discovery_dir=tmp_path / "discovery", contact_nodes=[DESK[1]])
    with monkeypatch.context() as patch, pytest.raises(NotConnected):
        patch.setattr(client_module, "JOIN_S", 0.05)
        await asyncio.to_thread(cluster.run, asyncio.sleep(0))
    async with LocalCluster(1, directory=tmp_path):
        await Desk.start(name="desk")
        assert await asyncio.to_thread(cluster.call, DESK, "notes", LIMIT) == []
        await asyncio.to_thread(cluster.close)


@pytest.mark.free_threaded
async def test_another_thread_can_hand_a_call_to_the_event_loop() -> None:
    async with LocalCluster(1) as cluster:
        await Desk.start(name="desk")
        calling = await asyncio.to_thread(call, "desk", "notes", node=cluster.nodes[0])
        assert await calling == []


FORKS = """
import asyncio, os, sys
import barrel_p2p

DESK, OPTIONS = {desk}, {options}
cluster = barrel_p2p.sync.client(**OPTIONS)
unstarted = barrel_p2p.client(**OPTIONS)

async def visit():
    async with unstarted:
        barrel_p2p.cast(DESK, await barrel_p2p.call(DESK, "who", 20))

before = cluster.call(DESK, "who", 20)
for _ in range(2):
    if os.fork() == 0:
        asyncio.run(visit())
        cluster.cast(DESK, cluster.node.name)
        sys.exit()  # without close
    assert os.wait()[1] == 0
assert cluster.call(DESK, "who", 20) == before
cluster.cast(DESK, before)
"""


@pytest.mark.slow
async def test_each_forked_worker_has_its_own_node_and_its_exit_loses_no_cast(
    options: dict[str, Any], tmp_path: Path
) -> None:
    (temporary := tmp_path / "tmp").mkdir()
    words = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKS.format(desk=DESK, options=options)]
    environ = {"TMPDIR": str(temporary)}
    done = await asyncio.to_thread(subprocess.run, words, env=environ, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")

    async def all_have_written() -> bool:
        return len(set(await call("desk", "notes"))) == 5

    await until(all_have_written)
    assert not list(temporary.iterdir())


GEVENT = """
from gevent import monkey
monkey.patch_all()

import asyncio, sys, gevent, barrel_p2p

DESK = ("desk", "node1@127.0.0.1")
cluster = barrel_p2p.sync.client(cookie=sys.argv[1], discovery_dir=sys.argv[2])
views = [gevent.spawn(cluster.call, DESK, ("meet", 5), 30) for _ in range(5)]  # each waits for all the others
assert len({view.get() for view in views}) == 1
assert gevent.spawn(asyncio._get_running_loop).get() is None  # else Django's ORM refuses to work
assert cluster.run(asyncio.to_thread(int, "7")) == 7
cluster.close()
cluster.cast(DESK, "before the exit")
"""


@pytest.mark.slow
async def test_greenlets_of_gevent_call_at_once_and_see_no_event_loop(options: dict[str, Any]) -> None:
    words = [sys.executable, "-c", GEVENT, options["cookie"], options["discovery_dir"]]
    done = await asyncio.to_thread(subprocess.run, words, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")

    async def has_arrived() -> bool:
        return bool(await call("desk", "notes") == ["before the exit"])

    await until(has_arrived)
