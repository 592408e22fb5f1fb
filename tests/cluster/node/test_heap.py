"""The copies of a large message reuse their memory."""

import platform
import subprocess
import sys

import pytest

PROGRAM = """
import asyncio, resource
from barrel_p2p import Node

def copy_message():
    return [b"x" * size for size in [500_000] * 4]

async def main():
    async with Node("a@127.0.0.1", cookie="secret"):
        copy_message()
        copy_message()
        before = resource.getrusage(resource.RUSAGE_THREAD).ru_minflt
        for _ in range(100):
            copy_message()
        print(resource.getrusage(resource.RUSAGE_THREAD).ru_minflt - before)

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.unix("it tests glibc")
def test_a_hundred_messages_touch_fewer_new_pages_than_one_takes(tmp_path):
    if platform.libc_ver()[0] != "glibc":
        pytest.skip("it tests glibc")
    done = subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, capture_output=True, check=True)
    assert int(done.stdout) < 4 * 500_000 // 4096
