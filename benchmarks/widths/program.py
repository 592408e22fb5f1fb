"""Runs one group at one size, in the current directory: ``GROUP SIZE``."""

from __future__ import annotations

import asyncio
import inspect
import sys

from barrel_p2p.testing import LocalCluster
from benchmarks.widths.groups import entities, interfaces, processes, services, values, waits  # noqa: F401
from benchmarks.widths.timing import COOKIE, GROUPS, Group


async def _run_on_cluster(group: Group, size: int) -> None:
    async with LocalCluster(group.nodes, cookie=COOKIE, **group.options) as cluster:
        await group.function(size, cluster)


def main(group: Group, size: int) -> None:
    if group.nodes:
        asyncio.run(_run_on_cluster(group, size))
    elif inspect.iscoroutinefunction(group.function):
        asyncio.run(group.function(size))
    else:
        group.function(size)


if __name__ == "__main__":
    if sys.argv[1] == "--serve":
        asyncio.run(interfaces.serve_echo())
    else:
        main(GROUPS[sys.argv[1]], int(sys.argv[2]))
