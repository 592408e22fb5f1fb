"""Our hosts and their submitter. The arguments are a role and its options as JSON.

The submitter answers the command ``WORK JOBS`` with the jobs per second.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final

from barrel_p2p import Entity, GenServer, Node, client, method
from benchmarks.support import event_loop
from benchmarks.support.program import commands

TIMEOUT_S: Final = 120.0
POLL_S: Final = 0.02
SUBMITTERS: Final = 50
SHORTEST_DELAY_S: Final = 0.001

finished: set[int] = set()  # on this host


class Job(Entity):
    kind = "job"

    async def init(self, key: int, state: int | None = None) -> None:
        pass

    @method(atomic=True)
    async def submit(self, number: int, seconds: float) -> None:
        await self.remind_after("run", seconds, payload=number)

    @method(atomic=True)
    async def run_now(self, number: int) -> None:
        await self.handle_reminder("run", number)

    async def handle_reminder(self, name: str, payload: int) -> None:
        await self.save(2 * payload)
        finished.add(payload)


class Progress(GenServer):
    @method
    async def count(self) -> int:
        return len(finished)


async def host(**options: Any) -> None:
    async with Node(**options) as node:
        node.entities.register(Job)
        node.reminders.handle("job", lambda key, number: finished.add(number))
        await Progress.start(name="progress")
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.readline)


async def submitter(hosts: list[str], **options: Any) -> None:
    async def count() -> int:
        return sum([await Progress.at(("progress", name), timeout=TIMEOUT_S).count() for name in hosts])

    async def run(submit: Callable[[int], Awaitable[None]], jobs: int) -> float:
        queue, goal = itertools.islice(numbers, jobs), await count() + jobs

        async def submit_some() -> None:
            for number in queue:
                await submit(number)

        began = time.perf_counter()
        await asyncio.gather(*(submit_some() for _ in range(SUBMITTERS)))
        while await count() < goal:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        return jobs / (time.perf_counter() - began)

    numbers = itertools.count()
    async with client(**options) as node:
        works: dict[str, Callable[[int], Awaitable[None]]] = {
            "job": lambda number: Job.ref(number, timeout=TIMEOUT_S).submit(number, 0),
            "delayed": lambda number: Job.ref(number, timeout=TIMEOUT_S).submit(number, SHORTEST_DELAY_S),
            "call": lambda number: Job.ref(number, timeout=TIMEOUT_S).run_now(number),
            "function": lambda number: node.reminders.remind_after(("job", number), 0, number),
        }
        async with asyncio.timeout(TIMEOUT_S):
            while {node.entities.owner(Job, key) for key in range(200)} != set(hosts):  # noqa: ASYNC110
                await asyncio.sleep(0.2)
        print("ready", flush=True)
        async for work, jobs in commands():
            print("result", await run(works[work], int(jobs)), flush=True)


if __name__ == "__main__":
    event_loop.run({"host": host, "submitter": submitter}[sys.argv[1]](**json.loads(sys.argv[2])))
