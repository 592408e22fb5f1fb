"""Three hosts and a stream of clients do the work of ``load.py``, and one host restarts. Nothing may grow.

    make soak MINUTES=60

Each process is sampled once a minute. The end of the run is compared with its middle, because several caches take ten
minutes to fill. Services and groups keep their tombstones for up to a day, so these may grow, and memory with them.
``tests/simulation/node/test_soak.py`` shows that they go. The last line is the verdict.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import logging
import os
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from itertools import count

import barrel_p2p
from barrel_p2p import Node
from harness.os_process import Command
from soak import load

HOSTS = ("ann", "bob", "cy")
CLIENTS = "clients"
PAUSE_S = {"login": 1.0, "purchase": 3.0, "client": 3.0}
MAP = {"tombstone_ttl_ms": 10_000}  # so that its tombstones go within four minutes
BLOCKS_OF_TOMBSTONE = 20
SLOW_TO_FILL = (*load.TOMBSTONES, "state._recent")  # A replica lists the keys that it writes in its first hour.
MARGINS = {"tables": 100, "resources": 4, "blocks": 5000, "join": 2000}


class Child:
    """One OS process. It answers each line of its input with a sample, and stops at the end of the input."""

    def __init__(self, role: str, directory: str) -> None:
        self.role, self.directory = role, directory
        contacts = [f"{host}@127.0.0.1" for host in HOSTS]
        self.options = {"cookie": "a secret of the soak", "discovery_dir": directory, "contact_nodes": contacts}
        self.done: Counter[str] = Counter()
        self.joins: list[int] = []  # the bytes of each since the last sample

    async def run(self) -> None:
        if self.role == CLIENTS:
            await self._serve(None, client=self._visit)
            return
        async with Node(f"{self.role}@127.0.0.1", data_dir=f"{self.directory}/{self.role}", **self.options) as node:
            load.prepare_host(node, **MAP)
            await self._serve(
                node, login=lambda name: load.log_in(node, name), purchase=lambda key: load.buy(node, key)
            )

    async def _visit(self, name: str) -> None:
        async with barrel_p2p.client(**self.options) as node:
            self.joins.append(int(node.statistics().metrics["barrel_p2p.channel.bytes"].value))
            await load.visit(node, name, **MAP)

    async def _serve(self, node: Node | None, **steps) -> None:
        tasks = [asyncio.create_task(self._repeat(name, step)) for name, step in steps.items()]
        while await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(self._sample(node)), flush=True)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    async def _repeat(self, name: str, step) -> None:
        for number in count():
            await asyncio.sleep(PAUSE_S[name])
            try:
                await step(f"{name} {os.getpid()} {number}")
                self.done[name] += 1
            except Exception:
                logging.exception("a %s has failed", name)
                self.done["failed"] += 1

    def _sample(self, node: Node | None) -> dict:
        gc.collect()
        sizes = {} if node is None else load.table_sizes(node)
        tombstones = sum(size for path, size in sizes.items() if path.endswith("._dead"))
        joins, self.joins = sorted(self.joins) or [0], []
        resources = {name: len(os.listdir(f"/proc/self/{of}")) for name, of in (("fds", "fd"), ("threads", "task"))}
        with open("/proc/self/statm") as statm:
            megabytes = int(statm.read().split()[1]) * os.sysconf("SC_PAGESIZE") >> 20
        return {
            "tables": {path: size for path, size in sizes.items() if not path.endswith(SLOW_TO_FILL)},
            "resources": resources | {"tasks": len(asyncio.all_tasks()), "MiB": megabytes - tombstones // 1000},
            "blocks": {"blocks": sys.getallocatedblocks() - BLOCKS_OF_TOMBSTONE * tombstones},
            "join": {"bytes of a join": joins[len(joins) // 2]},
            "done": self.done | {"tombstones": tombstones, "cpu_s": round(time.process_time())},
        }


def collect(minutes: int, directory: str) -> dict[str, list[dict]]:
    def start(role: str) -> Command:
        words = [sys.executable, "-m", "soak.run", "--child", role, directory]
        return stack.enter_context(Command(role, words, timeout=60))

    with ExitStack() as stack:
        children = {role: start(role) for role in (*HOSTS, CLIENTS)}
        samples: dict[str, list[dict]] = {role: [] for role in children}
        for minute in range(1, minutes + 1):
            time.sleep(60)
            for role, child in children.items():
                child.tell("sample")
                samples[role].append(now := json.loads(child.line()))
                figures = now["resources"] | now["blocks"] | now["join"] | now["done"]
                print(f"minute {minute}, {role}:", ", ".join(f"{k} {v}" for k, v in figures.items() if v), flush=True)
            if minute == max(minutes // 6, 1):
                children[HOSTS[-1]].stop()
                children[HOSTS[-1]] = start(HOSTS[-1])
        for child in reversed(children.values()):
            child.stop()
    return samples


def faults(samples: dict[str, list[dict]]) -> list[str]:
    found = []
    for role, series in samples.items():
        width = max(len(series) // 10, 1)
        middle, end = series[len(series) // 2 :][:width], series[-width:]
        for part, margin in MARGINS.items():
            grown = load.grown([one[part] for one in middle], [one[part] for one in end], margin)
            found += [f"{role}: {text}" for text in grown]
        if failed := max(one["done"].get("failed", 0) for one in series):
            found.append(f"{role}: {failed} steps have failed")
    return found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=int, default=60, help="30 or more give a reliable verdict")
    parser.add_argument("--child", nargs=2, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.child:
        logging.basicConfig(format=f"{arguments.child[0]} %(levelname)s %(message)s")
        asyncio.run(Child(*arguments.child).run())
        return 0
    with tempfile.TemporaryDirectory() as directory:
        found = faults(collect(arguments.minutes, directory))
    print("\n".join([*found, "FAILED" if found else "ok: nothing has grown"]))
    return int(bool(found))


if __name__ == "__main__":
    sys.exit(main())
