"""Notebooks often use ``nest_asyncio``, which lets a task run the event loop again."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys

import pytest

from harness.cluster import Cluster
from harness.member import Adder

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("carrier")]

PROGRAM = """
import asyncio, json, sys
import nest_asyncio2
from barrel_p2p import Node, call

async def main():
    async with Node("notebook@127.0.0.1", **json.loads(sys.argv[1])):
        adder = ("adder", "bob@127.0.0.1")
        await call(adder, ("add", 1))
        nest_asyncio2.apply()
        await call(adder, ("add", 1))
        print(asyncio.run(call(adder, ("add", 1))))

asyncio.run(main())
"""


async def test_a_process_that_got_a_reply_calls_again_in_a_nested_loop(cluster: Cluster) -> None:
    await cluster.node("bob")
    await Adder.start(0, name="adder")
    command = [sys.executable, "-c", PROGRAM, json.dumps(cluster.options("notebook"))]
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=50)
    assert (done.stdout, done.stderr[:2000]) == ("3\n", "")
