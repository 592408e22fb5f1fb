"""What a worker thread of a process may do: send, cast and reply, and nothing else."""

from __future__ import annotations

import asyncio
import contextvars
import logging
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from barrel_p2p import (
    NOREPLY,
    GenServer,
    NotInProcess,
    call,
    cast,
    link,
    monitor,
    processes,
    receive,
    register,
    reply,
    self_pid,
    send,
    send_after,
    spawn,
)
from barrel_p2p.process.current import current_process
from harness.async_tests import async_fixture


@async_fixture
async def in_debug_mode(as_process: None) -> AsyncIterator[None]:
    """The test is a process. The debug mode finds calls of the loop from another thread."""
    asyncio.get_running_loop().set_debug(True)
    yield


@pytest.mark.slow
async def test_what_a_thread_sends_wakes_the_receiver_in_order(in_debug_mode: None) -> None:
    me = self_pid()

    def work() -> None:
        for number in range(1000):
            send(me, number)

    job = asyncio.create_task(asyncio.to_thread(work))
    assert [await receive(timeout=10) for _ in range(1000)] == list(range(1000))
    await job


async def test_a_thread_that_no_process_started_names_its_node(in_debug_mode: None) -> None:
    me, runtime = self_pid(), current_process().runtime

    def work() -> None:
        with pytest.raises(NotInProcess, match="node="):
            contextvars.Context().run(send, me, 0)  # In free-threaded Python, the thread has inherited a context.
        send(me, 1, node=runtime)
        cast(me, 2, node=runtime)
        reply((me, "tag"), 3, node=runtime)

    await runtime.loop.run_in_executor(None, work)
    assert [await receive(timeout=10) for _ in range(3)] == [1, ("$gen_cast", 2), ("tag", 3)]


async def test_a_thread_casts_and_replies(in_debug_mode: None) -> None:
    jobs = []

    class Slow(GenServer):
        async def init(self) -> None:
            self.total = 0

        async def handle_cast(self, request: int) -> None:
            self.total += request

        async def handle_call(self, request: Any, from_: Any) -> Any:
            jobs.append(asyncio.create_task(asyncio.to_thread(reply, from_, self.total)))
            return NOREPLY

    server = await Slow.start()
    await asyncio.to_thread(cast, server, 5)
    await asyncio.sleep(0)  # Python 3.14 may return from a quick thread without a turn of the event loop
    assert await call(server, "total") == 5
    await asyncio.gather(*jobs)  # The reply can arrive before its thread has returned.


@pytest.mark.parametrize(
    "function",
    [
        self_pid,
        processes,
        lambda: spawn(receive),
        lambda: call("server", 1),
        lambda: link("server"),
        lambda: monitor("server"),
        lambda: register("me", None),
        lambda: send_after(1, "server", 1),
        lambda: asyncio.run(receive()),
    ],
)
async def test_everything_else_is_refused_in_a_thread(in_debug_mode: None, function: Callable[[], Any]) -> None:
    with pytest.raises(NotInProcess, match="this thread does not run the event loop"):
        await asyncio.to_thread(function)


async def test_a_message_that_can_not_be_sent_for_a_thread_is_logged(
    caplog: pytest.LogCaptureFixture, in_debug_mode: None
) -> None:
    caplog.set_level(logging.ERROR)
    await asyncio.to_thread(send, "nobody", 1)
    await asyncio.sleep(0)
    assert "a message that a thread sent to 'nobody' is lost" in caplog.text
