"""What reminders and atomic calls cost beside a plain save, and what a million reminders cost the hosts.

    python benchmarks/records.py [--only costs,million] [--reminders 1000000] > benchmarks/results/records.md

The hosts are real nodes in one OS process, so its CPU time and its memory are those of the whole cluster.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import logging
import multiprocessing
import os
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any, Final

import event_loop
from barrel_p2p import Entity, client, method
from barrel_p2p.testing import LocalCluster
from barrel_p2p.testing.local import COOKIE
from savers import key, state

CALLERS: Final = 50
CALLS: Final = 20  # of each caller in a round
ROUNDS: Final = 15
NAMES: Final = 20  # reminders of each key, among many
MONTH_S: Final = 30 * 86_400
METHODS: Final = ("put", "remind", "put_atomic")


class Cart(Entity):
    kind = "cart"
    idle_timeout = 5.0

    async def init(self, key: str, state: bytes | None = None) -> None:
        pass

    @method
    async def put(self, data: bytes) -> None:
        await self.save(data)

    @method
    async def remind(self, data: bytes) -> None:
        await self.remind_after("expire", MONTH_S)

    @method(atomic=True)
    async def put_atomic(self, data: bytes) -> None:
        await self.save(data)

    @method(atomic=True)
    async def remind_often(self) -> None:
        for number in range(NAMES):
            await self.remind_after(f"item {number}", MONTH_S)

    async def handle_reminder(self, name: str) -> None:
        pass


async def host(cluster: LocalCluster) -> None:
    for node in cluster.nodes:
        node.entities.register(Cart)
    for node in cluster.nodes:
        while not node.ready or len({node.entities.owner(Cart, n) for n in range(999)}) < len(cluster.nodes):  # noqa: ASYNC110
            await asyncio.sleep(0.1)


async def costs(size: int) -> dict[str, float]:
    """The CPU time of each method, in saves. The rounds take turns, and each has the same 1,000 bytes of state."""

    async def caller(name: str, number: int) -> None:
        call = getattr(Cart.ref((name, key(number)), timeout=60), name)
        for count in range(CALLS):
            await call(state(count))

    async def seconds(name: str) -> float:
        began = time.process_time()
        await asyncio.gather(*(caller(name, number) for number in range(CALLERS)))
        return time.process_time() - began

    Cart.idle_timeout = 300.0
    async with LocalCluster(size) as cluster:
        await host(cluster)
        await asyncio.gather(
            *(Cart.ref(("remind", key(number)), timeout=60).put(state(0)) for number in range(CALLERS))
        )
        rounds = [{name: await seconds(name) for name in METHODS} for _ in range(ROUNDS + 1)][1:]
    return {name: statistics.median(each[name] / each["put"] for each in rounds) for name in METHODS}


async def fill(directory: Path, first: int, end: int) -> None:
    numbers = iter(range(first // NAMES, end // NAMES))

    async def caller() -> None:
        for number in numbers:
            await Cart.ref(key(number), timeout=600).remind_often()

    async with LocalCluster(3, directory=directory) as cluster:
        await host(cluster)
        await asyncio.gather(*(caller() for _ in range(2 * CALLERS)))
        for node in list(cluster.nodes):
            await cluster.kill(node)  # a graceful stop would move all states to the last host


def resident_megabytes() -> float:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6


async def weigh(directory: Path) -> tuple[float, int]:
    """The megabytes of restarted hosts, and the bytes that a new client receives until its first call has returned."""
    async with LocalCluster(3, directory=directory) as cluster:
        await host(cluster)
        await asyncio.sleep(25)  # several searches for due reminders
        gc.collect()
        megabytes = resident_megabytes()
        contacts = [node.name for node in cluster.nodes]
        async with client(cookie=COOKIE, discovery_dir=directory / "discovery", contact_nodes=contacts) as worker:
            await Cart.ref("ann", worker, timeout=60).put(state(0))
            await asyncio.sleep(2)
            return megabytes, sum(peer.received_bytes for peer in worker.statistics().peers.values())


def _run(function: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
    results = []

    async def main() -> None:
        results.append(await function(*arguments))

    logging.disable()  # the hosts are killed on purpose
    event_loop.run(main())
    return results[0]


def alone(function: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
    """Run a function in a new OS process."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(_run, function, *arguments).result()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="costs,million")
    parser.add_argument("--reminders", type=int, default=1_000_000)
    options = parser.parse_args()
    print("# Reminders and atomic calls\n\n`python benchmarks/records.py` runs real hosts in one OS process.")
    if "costs" in options.only:
        print(f"\nThe CPU time of a call, where a plain one that saves 1,000 bytes is 1. There are {CALLERS} keys.\n")
        print("| hosts | sets a reminder | is atomic, and saves |\n|---:|---:|---:|")
        for size in (3, 9):
            ratios = alone(costs, size)
            print(f"| {size} | {ratios['remind']:.2f} | {ratios['put_atomic']:.2f} |", flush=True)
    if "million" in options.only:
        print(f"\nThree hosts after a restart, with {NAMES} reminders for each key. A new client makes one call.\n")
        print("| reminders | memory of all hosts | bytes to the client |\n|---:|---:|---:|")
        with tempfile.TemporaryDirectory() as name:
            for first, end in (0, 0), (0, 10_000), (10_000, options.reminders):
                alone(fill, Path(name), first, end)
                megabytes, received = alone(weigh, Path(name))
                print(f"| {end:,} | {megabytes:.0f} MB | {received:,} |", flush=True)


if __name__ == "__main__":
    main()
