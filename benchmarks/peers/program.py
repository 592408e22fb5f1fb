"""One side of a pair: ``SYSTEM DIRECTORY`` is a server, and ``SYSTEM DIRECTORY ADDRESS`` is its client.

A client takes these commands. Times are those of the monotonic clock, which all programs of a machine share.

    measure SECONDS   the figures of ``plan.ROWS``
    watch             starts to record the reports of a lost server
    reports DEADLINE  the time of each of ``System.reports``, or ``inf`` for a report that hasn't come by then
"""

from __future__ import annotations

import asyncio
import math
import pkgutil
import sys
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final

from benchmarks.peers import workloads
from benchmarks.peers.adapters import Adapter
from benchmarks.peers.plan import SYSTEMS, System
from benchmarks.support import event_loop
from benchmarks.support.program import commands

WARM_UP_FRACTION: Final = 0.1
CHECK_INTERVAL_S: Final = 0.1


class Reports:
    """When each report first came. Any thread may add one."""

    def __init__(self, names: tuple[str, ...]) -> None:
        self._names = names
        self._times: dict[str, float] = {}

    def add(self, name: str) -> None:
        self._times.setdefault(name, time.monotonic())

    async def wait(self, deadline: float) -> list[float]:
        while time.monotonic() < deadline and any(name not in self._times for name in self._names):  # noqa: ASYNC110
            await asyncio.sleep(CHECK_INTERVAL_S)
        return [self._times.get(name, math.inf) for name in self._names]


async def main(name: str, directory: str, server: str | None = None) -> None:
    system = SYSTEMS[name]
    adapter_class = pkgutil.resolve_name(f"benchmarks.peers.adapters.{system.adapter}")
    async with AsyncExitStack() as stack:
        adapter = adapter_class(stack, Path(directory))
        if server is None:
            await serve(adapter)
        else:
            await drive(adapter, system, server)


async def serve(adapter: Adapter) -> None:
    await adapter.serve()
    print("ready", adapter.address, flush=True)
    await anext(commands(), None)


async def drive(client: Adapter, system: System, server: str) -> None:
    await client.connect(server)
    await client.call(workloads.SMALL.payload)
    print("ready", flush=True)
    reports = Reports(system.reports)
    async for command in commands():
        match command:
            case ["measure", seconds]:
                await workloads.measure(client, float(seconds) * WARM_UP_FRACTION)
                figures = await workloads.measure(client, float(seconds))
            case ["watch"]:
                watching = asyncio.create_task(client.watch(reports.add))
                figures = []
            case ["reports", deadline]:
                figures = await reports.wait(float(deadline))
                if watching.done():
                    watching.result()  # A watch that has crashed must not count as a missing report.
            case _:
                raise ValueError(f"unknown command: {command}")
        print("result", *figures, flush=True)


if __name__ == "__main__":
    event_loop.run(main(*sys.argv[1:]))
