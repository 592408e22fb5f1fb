"""Many real nodes join one contact at once.

    python -m benchmarks join [--nodes 200] [--processes 4] [--lease-ms 10000] [--connect] [--json PATH]

The contact has an OS process of its own. The other nodes share a few processes. The report tells a busy contact from a
starved machine. It has the CPU time of both sides, and the longest time for which an event loop did not turn.
Heartbeats of all nodes together grow with the square of their number. Two cores carry those of some 200 nodes.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import logging
import resource
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from barrel_p2p import BarrelError, Node
from barrel_p2p.membership.service import Membership
from barrel_p2p.testing.memory import directory_in_memory
from benchmarks.support import event_loop
from benchmarks.support.child import Child, python
from benchmarks.support.program import commands
from benchmarks.support.publishing import Record

CONTACT: Final = "n0@127.0.0.1"
TIMEOUT_S: Final = 120.0
POLL_INTERVAL_S: Final = 0.1


class Crowd:
    """The nodes of one OS process. Each public method is a command of ``Child``."""

    def __init__(self, nodes: list[Node]) -> None:
        self._nodes = nodes
        self._stall = 0.0
        self._poll(time.monotonic())

    def _poll(self, due: float) -> None:
        now = time.monotonic()
        self._stall = max(self._stall, now - due)
        asyncio.get_running_loop().call_later(POLL_INTERVAL_S, self._poll, now + POLL_INTERVAL_S)

    async def join(self) -> float:
        """Return how many nodes got in."""
        return sum(await asyncio.gather(*(_got_in(node.join(CONTACT)) for node in self._nodes)))

    async def connect(self) -> float:
        return sum(await asyncio.gather(*(_got_in(node.connect(CONTACT)) for node in self._nodes)))

    async def known(self) -> float:
        """Return the size of the smallest list of members."""
        return min(node._service(Membership).table.count for node in self._nodes)

    async def refused(self) -> float:
        """Return how many dials were refused, or lost their place."""
        return self._turned_away("refused", "gave_way")

    async def ignored(self) -> float:
        """Return how many first packets got no answer."""
        return self._turned_away("ignored")

    def _turned_away(self, *how: str) -> float:
        series = self._nodes[0].statistics().metrics["barrel_p2p.dist.turned_away"].series
        return sum(count for (reason,), count in series.items() if reason.startswith(how))

    async def stall(self) -> float:
        return self._stall


async def _got_in(attempt: Awaitable[object]) -> bool:
    try:
        await attempt
    except BarrelError:
        return False
    return True


async def serve(directory: str, lease_ms: int, numbers: list[str]) -> None:
    logging.disable(logging.WARNING)
    options = {"cookie": "bench-cookie", "discovery_dir": f"{directory}/discovery", "lease_ms": lease_ms}
    nodes = [Node(f"n{n}@127.0.0.1", data_dir=f"{directory}/{n}", busy_wait_us=0, **options) for n in numbers]
    for node in nodes:
        await node.start()
    gc.disable()  # a collection would walk over a hundred nodes, and stop them all
    crowd = Crowd(nodes)
    print("ready", flush=True)
    async for (name,) in commands():
        command: Callable[[], Awaitable[float]] = getattr(crowd, name)
        print("result", await command(), flush=True)


def ask(children: list[Child], command: str) -> list[float]:
    with ThreadPoolExecutor(len(children)) as pool:
        return list(pool.map(lambda child: child.ask(command, TIMEOUT_S)[0], children))


def measure(children: list[Child], count: int, how: str) -> dict[str, Any]:
    """Print the report, and return its figures. The first child is the contact."""
    for child in children:
        child.wait_ready(TIMEOUT_S)
    began, before = time.monotonic(), [child.cpu_seconds() for child in children]

    def report(what: str) -> dict[str, Any]:
        took = time.monotonic() - began
        cpu = [child.cpu_seconds() - start for child, start in zip(children, before, strict=True)]
        stalls = ask(children, "stall")
        sides = {"contact": (cpu[0], stalls[0]), "others": (sum(cpu[1:]), max(stalls[1:]))}
        print(f"after {took:.1f} s: {what}")
        for side, (busy, stall) in sides.items():
            print(f"  the {side}: {busy:.1f} s of CPU, longest stall {stall:.1f} s", flush=True)
        return {"after_s": took} | {side: {"cpu_s": busy, "stall_s": stall} for side, (busy, stall) in sides.items()}

    joined = sum(ask(children[1:], how))
    rows = {how: {"nodes": joined, **report(f"{joined:.0f} of {count} nodes got in")}}
    [refused], [ignored] = ask(children[:1], "refused"), ask(children[:1], "ignored")
    print(f"  the contact refused {refused:.0f} dials, and ignored {ignored:.0f} packets", flush=True)
    rows[how] |= {"refused": refused, "ignored": ignored}
    if joined < count or how == "connect":
        return {"complete": joined == count, "rows": rows}
    while (known := min(ask(children, "known"))) <= count and time.monotonic() - began < TIMEOUT_S:
        time.sleep(POLL_INTERVAL_S)
    rows["known"] = {"nodes": known, **report(f"each node knows at least {known:.0f} of {count + 1} members")}
    return {"complete": known > count, "rows": rows}


def main() -> int:
    parser = argparse.ArgumentParser(description="Many real nodes join one contact at once.")
    parser.add_argument("--nodes", type=int, default=200)
    parser.add_argument("--processes", type=int, default=4, help="OS processes that the joining nodes share")
    parser.add_argument("--lease-ms", type=int, default=10_000, help="a longer lease makes fewer heartbeats")
    parser.add_argument("--connect", action="store_true", help="only connect, so that the contact is the bottleneck")
    parser.add_argument("--json", type=Path)
    options = parser.parse_args()
    record = Record("join", options.json, full_size=False)  # never published
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    shares = [range(first + 1, options.nodes + 1, options.processes) for first in range(options.processes)]
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="barrel-bench-", dir=directory_in_memory()))
        children = []
        for numbers in [range(1), *filter(None, shares)]:
            command = python("scale.join", "serve", directory, str(options.lease_ms), *map(str, numbers))
            children.append(Child(f"the process of n{numbers[0]}", command))
            stack.callback(children[-1].stop)
        figures = measure(children, options.nodes, "connect" if options.connect else "join")
    record.write({"nodes": options.nodes, **figures})
    return 0 if figures["complete"] else 1


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        event_loop.run(serve(sys.argv[2], int(sys.argv[3]), sys.argv[4:]))
    else:
        sys.exit(main())
