"""A handler that blocks the event loop is named in the log."""

from __future__ import annotations

import asyncio
import re
import time

import pytest

from barrel_p2p import Atom, GenServer, call, cast, spawn_monitor
from barrel_p2p.process.api import receive
from barrel_p2p.process.backpressure.gates import Gate
from barrel_p2p.process.runtime import Runtime

pytestmark = pytest.mark.slow

SECONDS = 0.3


class Slow(GenServer):
    async def handle_call(self, request: str, from_: object) -> None:
        if request == "compute":
            end = time.thread_time() + SECONDS  # on a busy machine it takes longer
            while time.thread_time() < end:
                pass
        else:
            await asyncio.sleep(SECONDS)

    async def handle_cast(self, request: None) -> None:
        time.sleep(SECONDS)  # noqa: ASYNC251


async def block() -> None:
    time.sleep(SECONDS)  # noqa: ASYNC251


async def test_the_log_names_the_handler_that_blocks(caplog: pytest.LogCaptureFixture) -> None:
    runtime, other = Runtime(Atom("a@h"), 1), Runtime(Atom("b@h"), 1)
    with other.block(), runtime.block():
        pid = await Slow.start_link(name="slow")
        await call(pid, "wait")  # blocks nobody
        cast(pid, None)
        await call(pid, "compute")
        spawn_monitor(block)
        await receive()
    await runtime.stop()
    lines = [line.message for line in caplog.records if "blocked the event loop" in line.message]
    assert [line.partition(" (")[0] for line in lines] == ["Slow.handle_cast", "Slow.handle_call", "block"]
    assert re.search(
        r"test_blocked_loop.py:\d+\) of <Process <a@h\S+ slow> has blocked the event loop for \d", lines[0]
    )


async def test_the_idle_time_after_a_suspension_does_not_count(caplog: pytest.LogCaptureFixture) -> None:
    runtime = Runtime(Atom("a@h"), 1)
    with runtime.block():
        pid = await Slow.start_link()
        gate = Gate()
        runtime.find(pid).suspend(gate)
        gate.open()
        await asyncio.sleep(SECONDS)
        caplog.clear()
        await call(pid, "wait")
    await runtime.stop()
    assert "blocked the event loop" not in caplog.text
