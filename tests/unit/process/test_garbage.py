"""A process that ends leaves no reference cycles. Collecting those of many processes would block the event loop."""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from barrel_p2p import GenServer, Pid, call, exit, is_alive, receive, spawn
from barrel_p2p.process.current import current_process

COUNT = 100


class Silent(GenServer):
    async def handle_call(self, request: Any, from_: Any) -> None:
        await asyncio.Event().wait()


@pytest.fixture
def no_collections() -> Iterator[None]:
    gc.collect()
    gc.disable()
    yield
    gc.enable()


async def start(kind: str, server: Pid) -> Pid:
    match kind:
        case "receiver":
            return spawn(receive)
        case "sleeper":
            return spawn(asyncio.sleep, 600)
        case "caller":
            return spawn(call, server, "never answered")
    return await Silent.start()


@pytest.mark.slow
@pytest.mark.usefixtures("no_collections")
@pytest.mark.parametrize("kind", ["receiver", "sleeper", "caller", "server"])
@pytest.mark.parametrize("how", ["shutdown", "kill", "cancel"])
async def test_an_ended_process_needs_no_collector(as_process: None, kind: str, how: str) -> None:
    runtime, server = current_process().runtime, await Silent.start()
    pids = [await start(kind, server) for _ in range(COUNT)]
    await asyncio.sleep(0)
    gc.collect()
    for pid in pids:
        if how == "cancel":
            runtime.find(pid).task.cancel()
        else:
            exit(pid, how)
    while any(map(is_alive, pids)) or len(runtime.processes) > 2:  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert gc.collect() < COUNT
    exit(server, "kill")


@pytest.mark.usefixtures("no_collections")
async def test_a_spawn_gives_the_collector_one_object_more_than_a_task(as_process: None) -> None:
    """Each further object starts collections sooner. With two more, spawns were a seventh slower.

    From Python 3.14 on, the task also needs a native coroutine (``process/task.py``).
    """
    count = 2_000  # far more than Python's free lists hold

    async def objects_of(start: Callable[[], object]) -> int:
        gc.collect()
        kept = [start() for _ in range(count)]
        objects = gc.get_count()[0]
        await asyncio.sleep(0)
        return round(objects / len(kept))

    of_task = await objects_of(lambda: asyncio.Task(asyncio.sleep(0)))
    assert await objects_of(lambda: spawn(asyncio.sleep, 0)) == of_task + 1 + (sys.version_info >= (3, 14))
