"""A forked child that goes on running the event loop writes nothing to the files of its parent's node.

Nor does a child hold any of their locks.
"""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.unix("fork")]

PROGRAM = """
import asyncio, contextlib, os, signal, sys
from barrel_p2p import BarrelError, Node

async def main(step):
    async with Node("shop@127.0.0.1", data_dir="data", discovery_dir=None, cookie="one cookie") as node:
        m = await node.maps.aopen("m", persist=True)
        if step == "read":
            return print(sorted(m))
        m[1] = 1
        readable, writable = os.pipe()
        child = os.fork()
        if not child:
            os.read(readable, 1)
            if step == "writes":
                with contextlib.suppress(BarrelError):
                    m[9] = 9
            sys.exit(0)
        m[2] = 2
        os.write(writable, b"x")
        os.waitpid(child, 0)
        m[3] = 3
        await m.flush()
        os.kill(os.getpid(), signal.SIGKILL)

asyncio.run(main(sys.argv[1]))
"""


@pytest.mark.parametrize("child", ["exits", "writes"])
def test_the_writes_of_the_parent_survive_a_kill(tmp_path, child):
    def run(step):
        words = sys.executable, "-W", "ignore", "-c", PROGRAM, step
        return subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=60)

    written = run(child)
    assert written.returncode == -9, written.stderr
    assert run("read").stdout == "[1, 2, 3]\n"


FORKS_AT_EACH_LOCK = """
import asyncio, fcntl, os, sys, threading
from pathlib import Path
from barrel_p2p import Node, client

readable, writable = os.pipe()
children, opened = [], set()

def fork():
    is_up, tell = os.pipe()
    child = os.fork()
    if not child:
        os.close(writable)
        os.write(tell, b"x")
        os.read(readable, 1)
        os._exit(0)
    os.read(is_up, 1)
    children.append(child)

def fork_once(key):
    if key not in opened and threading.current_thread() is not threading.main_thread():
        opened.add(key)
        fork()

def open_and_fork(path, *args, original=os.open, **options):
    descriptor = original(path, *args, **options)
    fork_once(("open", str(path)))
    return descriptor

def lock_and_fork(descriptor, how, original=fcntl.flock):
    original(descriptor, how)
    fork_once(("lock", os.readlink(f"/proc/self/fd/{descriptor}")))

async def main():
    node = Node("web-{slot}@127.0.0.1", slots=1, ready_file="ready")
    async with node, client(contact_nodes=[node.name]):
        await node.wait_ready()
        while not os.path.exists("ready"):
            await asyncio.sleep(0.05)
        files = [file for child in children for file in Path(f"/proc/{child}/fdinfo").iterdir()]
        held = {os.readlink(str(file).replace("fdinfo", "fd")) for file in files if "FLOCK" in file.read_text()}
        print(len(children) > 10, sorted(held))

os.open, fcntl.flock = open_and_fork, lock_and_fork
asyncio.run(main())
"""


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_no_child_shares_a_lock_whenever_a_thread_forks(tmp_path):
    command = [sys.executable, "-W", "ignore", "-c", FORKS_AT_EACH_LOCK]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert ended.stdout == "True []\n", ended.stderr
