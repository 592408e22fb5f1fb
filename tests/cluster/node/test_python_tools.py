"""Nodes under Python's own tools and options: memory profilers, eager tasks, ``asyncio ps``, and no GIL."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import GenServer, call, entity
from harness.cluster import Cluster


def python(program: str, directory: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", program]
    return subprocess.run(command, capture_output=True, text=True, timeout=90, check=False, cwd=directory)


def test_a_memory_profiler_sees_only_whole_lists_and_tuples(tmp_path: Path) -> None:
    """It runs in the middle of a term, as another thread may."""
    program = """
import gc, sys
from barrel_p2p import Atom
from barrel_p2p._native import Codec

def profile(frame, event, argument):
    if event == "call":
        walks.append([list(one) for one in gc.get_objects() if type(one) in (list, tuple)] and None)

walks = []
encode, decode = Codec().encode, Codec().decode
term = [1, ([], {Atom("a set")}, 2), 3]
data = encode(term)
gc.freeze()
sys.setprofile(profile)
decoded = decode(data)
sys.setprofile(None)
assert decoded == term and len(walks) > 1
assert gc.is_tracked(decoded) and gc.is_tracked(decoded[1]) and gc.is_tracked(decoded[1][0])
"""
    ended = python(program, tmp_path)
    assert ended.returncode == 0, ended.stderr


class Counter(GenServer):
    async def init(self, key: str, state: int = 0) -> None:
        self.count = state or 0

    async def handle_call(self, request: Any, from_: Any) -> int:
        self.count += 1
        await self.save(self.count)
        return self.count


def eager(loop: Any, coro: Any, **options: Any) -> asyncio.Task[Any]:
    return asyncio.Task(coro, loop=loop, **options | {"eager_start": True})


needs_eager_tasks = pytest.mark.skipif(sys.version_info < (3, 12), reason="eager tasks came with Python 3.12")


@needs_eager_tasks
async def test_a_loop_of_eager_tasks_lets_the_event_loop_turn(cluster: Cluster) -> None:
    await cluster.node("alice")
    loop = asyncio.get_running_loop()
    loop.set_task_factory(eager)
    turned = asyncio.Event()
    loop.call_soon(turned.set)
    for _ in range(20_000):
        await asyncio.gather(call("left", "count"), call("right", "count"), return_exceptions=True)
        if turned.is_set():
            return
    pytest.fail("the tasks have held the event loop")


@needs_eager_tasks
async def test_entities_work_with_eager_tasks(cluster: Cluster) -> None:
    asyncio.get_running_loop().set_task_factory(eager)
    node = await cluster.node("alice")
    for kind in map("kind{}".format, range(10)):
        node.entities.register(kind, Counter)
        assert [await call(entity(kind, "key"), "add", timeout=60) for _ in range(2)] == [1, 2]


@pytest.mark.skipif(sys.version_info < (3, 14), reason="the command came with Python 3.14")
def test_asyncio_pstree_names_the_function_of_a_process(tmp_path: Path) -> None:
    program = """
import asyncio, ctypes, os, subprocess, sys
from barrel_p2p import Node, receive, spawn

async def waits_for_orders():
    await receive()

async def main():
    ctypes.CDLL(None).prctl(0x59616D61, ctypes.c_ulong(os.getpid()), 0, 0, 0)  # PR_SET_PTRACER: our child may look
    async with Node("alice@127.0.0.1", cookie="secret", data_dir="data", discovery_dir=None):
        spawn(waits_for_orders)
        await asyncio.sleep(0)
        subprocess.run([sys.executable, "-m", "asyncio", "pstree", str(os.getpid())], check=True)

asyncio.run(main())
"""
    ended = python(program, tmp_path)
    assert "waits_for_orders" in ended.stdout and "run_process" in ended.stdout, ended.stdout + ended.stderr
