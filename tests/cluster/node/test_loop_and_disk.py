"""From its start to the end of its stop, the event loop of a node leaves its files to threads."""

import asyncio
import builtins
import os
import sys
import threading
from contextlib import AsyncExitStack, contextmanager, suppress
from pathlib import Path

import pytest

import barrel_p2p
from barrel_p2p import Node, client
from barrel_p2p._native import Sqlite
from barrel_p2p.disk.directory import DataDir
from barrel_p2p.support.executors import in_thread
from cluster.node.test_slots import Counter
from harness.waiting import until

pytestmark = pytest.mark.slow

SOURCE = str(Path(barrel_p2p.__file__).parent)
NAMES = "access chmod fsync link listdir lseek lstat mkdir open readlink replace rmdir scandir stat unlink utime"
FILE_FUNCTIONS = {builtins.open, *(getattr(os, name) for name in NAMES.split())}
IMPORT = "_find_and_load"  # It reads code, and none of the node's files.


@contextmanager
def uses_of_files():
    """Collect the places at which the library uses a file in this thread."""
    places = set()

    def called(frame, event, function):
        if event == "c_call" and (isinstance(function.__self__, Sqlite) or function in FILE_FUNCTIONS):
            callers = []
            while frame is not None and frame.f_code.co_name != IMPORT:
                if frame.f_code.co_filename.startswith(SOURCE):
                    callers.append(frame.f_code.co_qualname)
                frame = frame.f_back
            if callers and frame is None:
                places.add(" < ".join([function.__name__, *callers[:5]]))

    sys.setprofile(called)
    try:
        yield places
    finally:
        sys.setprofile(None)


async def stop_all(nodes):
    await asyncio.gather(*(node.stop() for node in nodes))


async def work(nodes, script, count):
    for node in nodes:
        node.entities.register(Counter)
        await node.maps.aopen("prices", persist=True)
        await node.wait_ready()
    await until(lambda: all(len(node.members()) == len(nodes) for node in nodes))
    async with script:
        prices = await script.maps.aopen("prices")
        prices["tea"] = count
        await prices.flush()
        await script.reminders.remind_after("invoice", 3600)
        assert await Counter.ref("key", node=script, timeout=30).add() == count


@pytest.mark.parametrize("layout", ["nodes", "slots"])
async def test_only_threads_use_files(layout, tmp_path):
    """The second round finds the files of the first."""
    common = {"discovery_dir": tmp_path / "found"}
    if layout == "nodes":
        common |= {"cookie": "secret"}
        seed = "web-0@127.0.0.1"
        own = [{"name": f"web-{n}@127.0.0.1", "data_dir": tmp_path / str(n), "contact_nodes": [seed]} for n in (0, 1)]
    else:
        own = [{"name": "web-{slot}@127.0.0.1", "data_dir": tmp_path / "web", "slots": 2}] * 2
    for count in (1, 2):
        nodes = [Node(**options, **common, ready_file=tmp_path / "ready") for options in own]
        script = client(contact_nodes=["web-0@127.0.0.1"], **common)
        with uses_of_files() as places:
            async with AsyncExitStack() as stack:
                for node in nodes:
                    await node.start()
                stack.push_async_callback(stop_all, nodes)
                await work(nodes, script, count)
        assert not places, "\n".join(sorted(places))


async def test_a_start_that_is_cancelled_while_its_disk_hangs_releases_its_directory(tmp_path, monkeypatch):
    has_begun, may_end = threading.Event(), threading.Event()
    lock = DataDir.lock

    def lock_late(directory):
        has_begun.set()
        assert may_end.wait(30)
        return lock(directory)

    node = Node("web@127.0.0.1", cookie="secret", data_dir=tmp_path / "web", discovery_dir=None)
    monkeypatch.setattr(DataDir, "lock", lock_late)
    starting = asyncio.create_task(node.start())
    assert await in_thread(has_begun.wait, 30)
    starting.cancel()
    await asyncio.sleep(0.05)
    may_end.set()
    with suppress(asyncio.CancelledError):
        await starting
    assert starting.cancelled()
    assert (tmp_path / "web" / "lock").exists() and not DataDir(tmp_path / "web").is_in_use()
