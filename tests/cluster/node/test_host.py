"""Nodes and their host: forked children, directories and addresses."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from barrel_p2p import Node, receive

LIFE = """
import asyncio, multiprocessing, os, signal, sys, time
from barrel_p2p import Node

async def main(name, top, ends):
    async with Node(name, cookie="secret", data_dir=f"{top}/{name}", discovery_dir=f"{top}/found") as node:
        if ends == "killed":
            worker = multiprocessing.get_context("fork").Process(target=time.sleep, args=(60,))
            worker.start()
            print(worker.pid, flush=True)
            await asyncio.sleep(60)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.slow
def test_a_killed_node_is_gone_though_its_forked_worker_lives_on(tmp_path: Path) -> None:
    """The worker must hold neither the port, which tells the peers, nor the locks, which keep the next life out."""
    life = [sys.executable, "-c", LIFE, "victim@127.0.0.1", str(tmp_path)]

    async def main(victim: subprocess.Popen[str]) -> None:
        kept = {"cookie": "secret", "data_dir": tmp_path / "watch", "discovery_dir": tmp_path / "found"}
        async with Node("watch@127.0.0.1", **kept) as node:
            await node.connect("victim@127.0.0.1")
            node.monitor_nodes()
            victim.kill()
            victim.wait()
            assert await receive(timeout=20) == ("nodedown", "victim@127.0.0.1")

    with subprocess.Popen([*life, "killed"], stdout=subprocess.PIPE, text=True) as victim:
        assert victim.stdout is not None
        worker = int(victim.stdout.readline())
        try:
            asyncio.run(main(victim))
            again = subprocess.run([*life, "in order"], capture_output=True, text=True, timeout=30, check=False)
            assert again.returncode == 0, again.stderr
        finally:
            os.kill(worker, signal.SIGKILL)


@pytest.mark.slow
def test_a_forked_child_that_ends_in_order_leaves_the_node_alone(tmp_path: Path) -> None:
    """It leaves the block of the node, closes the event loop and runs all finalizers."""
    program = f"""
import asyncio, os, sys
from barrel_p2p import Node, call, receive, self_pid, send, spawn

async def main():
    top = {str(tmp_path)!r}
    kept = dict(cookie="secret", discovery_dir=f"{{top}}/found")
    async with Node("bob@127.0.0.1", data_dir=f"{{top}}/bob", **kept) as bob:
        async with Node("alice@127.0.0.1", data_dir=f"{{top}}/alice", **kept) as alice:
            kept = alice.maps.open("kept", persist=True)
            kept["before"] = 1
            await alice.connect(bob.name)
            child = os.fork()
            if child == 0:
                sys.exit(3)
            _, status = await asyncio.to_thread(os.waitpid, child, 0)
            assert os.waitstatus_to_exitcode(status) == 3, status
            kept["after"] = 2
            assert await alice.ping(bob.name) and await bob.ping(alice.name)
            assert os.path.exists(f"{{top}}/found/alice@127.0.0.1.endpoint")
        async with Node("alice@127.0.0.1", data_dir=f"{{top}}/alice", cookie="secret") as alice:
            assert dict(alice.maps.open("kept", persist=True)) == {{"before": 1, "after": 2}}
    print("parent is fine")

asyncio.run(main())
"""
    ended = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False, cwd=tmp_path
    )
    assert ended.returncode == 0 and ended.stdout == "parent is fine\n", ended.stderr


@pytest.mark.slow
def test_a_program_can_terminate_its_forked_worker(tmp_path: Path) -> None:
    """The worker must not keep the signal handlers of ``run``."""
    program = """
import barrel_p2p, multiprocessing, time

async def main(node):
    context = multiprocessing.get_context("fork")
    started = context.Event()
    worker = context.Process(target=lambda: (started.set(), time.sleep(20)))
    worker.start()
    started.wait()
    worker.terminate()
    worker.join()
    print(worker.exitcode)

barrel_p2p.run(main, "alice@127.0.0.1", discovery_dir=None)
"""
    printed = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60, cwd=tmp_path)
    assert int(printed) == -signal.SIGTERM


def test_a_program_may_change_its_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main(move: bool) -> tuple[str, dict[object, object]]:
        async with Node("alice@127.0.0.1", cookie="secret") as node:
            kept = node.maps.open("kept", persist=True)
            if move:
                os.chdir("elsewhere")
                await node.rotate_identity()
                kept["key"] = 1
                node.maps.open("later", persist=True)
            return node.keys.fingerprint, dict(kept)

    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path)
    before, _ = asyncio.run(main(move=True))
    assert list((tmp_path / "elsewhere").iterdir()) == []
    monkeypatch.chdir(tmp_path)
    assert asyncio.run(main(move=False)) == (before, {"key": 1})


async def test_a_node_is_found_where_it_listens(tmp_path: Path) -> None:
    """Its name may resolve to another address of the host."""

    kept = {"cookie": "secret", "discovery_dir": tmp_path / "found", "listen_host": "127.0.0.2"}
    async with (
        Node("one@localhost", data_dir=tmp_path / "1", **kept) as one,
        Node("two@localhost", data_dir=tmp_path / "2", **kept) as two,
    ):
        assert await one.ping(two.name)


async def test_one_task_enters_the_block_of_a_node_and_another_leaves_it(tmp_path: Path) -> None:
    """Fixtures, notebooks and start-up hooks do so."""

    node = Node("alice@127.0.0.1", cookie="secret", data_dir=tmp_path, discovery_dir=None)
    for _ in range(2):
        await asyncio.create_task(node.__aenter__())
        assert await asyncio.create_task(node.ping(node.name))
        await asyncio.create_task(node.__aexit__(None, None, None))


async def test_a_weak_cookie_is_told_when_other_hosts_can_reach_the_node(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def start(host: str, cookie: str) -> bool:
        caplog.clear()
        options = {"data_dir": tmp_path, "discovery_dir": None, "listen_host": host, "cookie": cookie}
        async with Node("alice@127.0.0.1", **options):
            assert cookie not in caplog.text
            return "barrel cookie" in caplog.text

    assert await start("0.0.0.0", "s3cret")
    assert not await start("0.0.0.0", "s3cret" * 4)
    assert not await start("127.0.0.1", "s3cret")
