"""A forked child that goes on running the event loop writes nothing to the files of its parent's node."""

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
