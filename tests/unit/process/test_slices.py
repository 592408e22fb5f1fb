"""A backlog of blocking jobs doesn't add up to one pause of the event loop."""

import asyncio
import time

import pytest

from barrel_p2p import Atom, receive, send, spawn
from barrel_p2p.process.process import SLICE_S
from barrel_p2p.process.runtime import Runtime


@pytest.mark.parametrize("bound", [{}, {"max_mailbox": 10}])
@pytest.mark.parametrize("is_waiting", [True, False])
async def test_the_loop_turns_between_two_long_jobs(bound, is_waiting):
    events = []
    done = asyncio.Event()

    async def worker():
        for _ in range(3):
            events.append(await receive())
            asyncio.get_running_loop().call_soon(events.append, "turn")
            time.sleep(1.1 * SLICE_S)  # noqa: ASYNC251
        done.set()

    with Runtime(Atom("shop@127.0.0.1"), creation=1).block():
        pid = spawn(worker, **bound)
        if is_waiting:
            await asyncio.sleep(0.01)
        for _ in range(3):
            send(pid, "job")
        await done.wait()
    assert events == ["job", "turn"] * 3
