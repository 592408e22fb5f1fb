"""Runs a workload in the simulator. ``TEST_SEEDS=50`` repeats it in that many worlds."""

import asyncio
import os
from collections import Counter

import pytest

from harness.logs import warnings_of
from workloads import program
from workloads.checker import judge

FIRST_SEED = int(os.environ.get("TEST_FIRST_SEED", "1"))
seeds = pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + int(os.environ.get("TEST_SEEDS", "1"))))

DELIVERY_S = 1  # A node that stops needn't have got younger messages.


def do(host, function, *args):
    return host.run(function, host.node, *args)


async def members(world, size, app=None):
    """Start a cluster whose first three nodes are its contacts. Return the hosts and the contacts."""
    contacts = tuple(world.host(f"n{number}").name for number in (1, 2, 3))
    return await world.cluster(size, app, contact_nodes=contacts), contacts


class Workload:
    """Counts from its creation on. Each node that is added subscribes to the messages of ``publisher``."""

    def __init__(self, world, publisher):
        self._world = world
        self._began = world.now
        self._publisher = program.report_of(publisher.node)
        self._reports = {}
        self._first = {}
        self._last = {}
        self._sent = Counter()
        world.links.tap = lambda sender, _, data: self._sent.update({sender: len(data)})

    async def add(self, *hosts):
        for host in hosts:
            await do(host, program.observe)
            await do(host, program.subscribe)
            self._reports[host.name] = program.report_of(host.node)
            self._first[host.name] = self._publisher.published

    async def stop(self, host):
        self._last[host.name] = self._publisher.published
        await asyncio.sleep(DELIVERY_S)
        await host.stop()

    def judge(self, budget):
        end = self._publisher.published
        expected = {name: range(first, self._last.get(name, end)) for name, first in self._first.items()}
        kb_per_s = max(self._sent.values()) / (self._world.now - self._began) / 1000
        lines = [str(line) for line in warnings_of(self._world) if line.seconds >= self._began]
        judge(self._reports, expected, kb_per_s=kb_per_s, log_lines=lines, budget=budget)
