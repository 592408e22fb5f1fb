"""The rows of ``failover`` for a caller that has a long call open to each of many nodes, on loopback.

The cost is the caller's CPU time with those calls, less that with the same connections and no calls. One node then
freezes, and the benchmark takes the time until its hedged call is answered by another. Most nodes share a few OS
processes. They are clients of the caller with long leases, so that their own upkeep leaves the machine idle.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import tempfile
import time
from contextlib import AsyncExitStack, ExitStack
from typing import Any, Final

import uvloop

from barrel_p2p import GenServer, Node, client, method, via
from barrel_p2p.support.waiting import wait_until
from benchmarks.pool import COOKIE, until_stopped
from benchmarks.support.child import Daemon, python
from benchmarks.support.figures import rounded

CALLER: Final = "caller@127.0.0.1"
NODES_PER_PROCESS: Final = 100
START_S: Final = 240.0
PAUSES: Final = 5
QUIET: Final[dict[str, Any]] = {"cookie": COOKIE, "lease_ms": 600_000, "busy_wait_us": 0}


class Waiter(GenServer):
    async def init(self, group: str) -> None:
        self.group = group

    @method(concurrent=True, cancellable=True, hedged=True)
    async def wait_in(self, group: str) -> None:
        """It answers at once if its node is in another group."""
        if group == self.group:
            await asyncio.Future()


def waiter(group: str) -> Any:
    return Waiter.at(via("pool", "waiters", prefer={"group": group}), timeout=None)


async def serve(directory: str, group: str, count: str) -> None:
    async with AsyncExitStack() as stack:
        for _ in range(int(count)):
            node = await stack.enter_async_context(client(contact_nodes=[CALLER], discovery_dir=directory, **QUIET))
            await Waiter.start(group, name=via("pool", "waiters", meta={"group": group}), node=node)
        await until_stopped()


async def cpu_percent(seconds: float) -> float:
    await asyncio.sleep(seconds / 4)  # to settle
    cpu, began = time.process_time(), time.monotonic()
    await asyncio.sleep(seconds)
    return 100 * (time.process_time() - cpu) / (time.monotonic() - began)


async def retry_s(victim: int, after_s: float) -> float:
    """The time from the freeze of a node until another has answered its old call."""
    answer = asyncio.create_task(waiter("victim").wait_in("victim"))
    await asyncio.sleep(after_s)
    os.kill(victim, signal.SIGSTOP)
    began = time.monotonic()
    await answer
    os.kill(victim, signal.SIGCONT)
    return time.monotonic() - began


async def call(directory: str) -> None:
    """Its one command has the number of nodes, the seconds of a measurement, and the OS pid of the victim."""
    async with Node(CALLER, data_dir=f"{directory}/caller", discovery_dir=directory, **QUIET) as node:
        print("ready", flush=True)
        count, seconds, victim = map(float, (await asyncio.to_thread(sys.stdin.readline)).split())
        if not await wait_until(lambda: len(node.registry.lookup("waiters")) == count, 0.5, START_S):
            raise TimeoutError("the watched nodes have not joined")
        idle = await cpu_percent(seconds)
        calls = [asyncio.create_task(waiter("many").wait_in("many")) for _ in range(int(count) - 1)]
        watching = await cpu_percent(seconds)
        retries = []
        for number in range(PAUSES):  # at different moments of the caller's round
            retries.append(await retry_s(int(victim), seconds / 12 * (1 + number / 2)))
            await asyncio.sleep(2)  # The victim answers its probe.
        assert not any(each.done() for each in calls), "a node that wasn't frozen has been left"
        print("result", watching - idle, max(retries), flush=True)
        await asyncio.to_thread(sys.stdin.readline)


def measure(count: int, seconds: float) -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:

        def start(role: str, *arguments: str) -> Daemon:
            child = Daemon(role, python("pool_watch", role, directory, *arguments))
            stack.callback(child.stop)
            child.wait_ready(START_S)
            return child

        caller = start("call")
        victim = start("serve", "victim", "1")
        for first in range(1, count, NODES_PER_PROCESS):
            start("serve", "many", str(min(NODES_PER_PROCESS, count - first)))
        percent, longest = caller.ask(f"{count} {seconds} {victim.pid}", 2 * START_S)
    return {"nodes": count, "cpu_percent": rounded(percent), "longest_retry_s": rounded(longest)}


if __name__ == "__main__":
    uvloop.run((call if sys.argv[1] == "call" else serve)(*sys.argv[2:]))
