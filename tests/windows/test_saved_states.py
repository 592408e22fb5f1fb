"""Acknowledged saves survive a Windows node that is killed in the middle of its writes."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

from barrel_p2p import CallError, Node
from harness.async_tests import async_fixture
from harness.cluster import new_cluster
from harness.waiting import until
from windows.nodes import TIMEOUT, WINDOWS, addresses, ask, windows_node
from windows.program import Ledger

pytestmark = pytest.mark.timeout(660)

KEYS = range(12)


@async_fixture
async def cluster(tmp_path):
    """Each start under Wine can take a minute on a busy machine."""
    async with new_cluster(tmp_path, limit=600) as cluster:
        yield cluster


class Writers:
    """One writer for each ledger, and the entries whose calls have returned."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._acknowledged: dict[int, list[int]] = {key: [] for key in KEYS}

    @asynccontextmanager
    async def writing(self) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(self._write(key)) for key in KEYS]
            yield
            for task in tasks:
                task.cancel()

    async def _write(self, key: int) -> None:
        for entry in itertools.count():
            with suppress(CallError):  # the entry may be saved or not
                await Ledger.ref(key, node=self._node).append(entry)
                self._acknowledged[key].append(entry)
            await asyncio.sleep(0.001)

    async def progress(self) -> None:
        """Wait until each ledger has ten more entries."""
        goals = {key: len(entries) + 10 for key, entries in self._acknowledged.items()}
        await until(lambda: all(len(self._acknowledged[key]) >= goals[key] for key in KEYS), TIMEOUT)

    async def check(self) -> None:
        for key, acknowledged in self._acknowledged.items():
            saved = await Ledger.ref(key, node=self._node, timeout=TIMEOUT).read()
            assert [entry for entry in saved if entry in acknowledged] == acknowledged


async def test_the_only_host_recovers_them_from_its_disk(cluster, tmp_path):
    options = addresses("linux", "windows")
    linux = await cluster.node("linux", **options["linux"])
    writers = Writers(linux)
    async with AsyncExitStack() as life:
        async with writers.writing():
            for _ in range(3):
                await life.aclose()
                await life.enter_async_context(windows_node(tmp_path, **options["windows"]))
                await linux.join(WINDOWS)
                await ask(linux, "host_ledgers")
                await writers.progress()
        await writers.check()


async def test_linux_hosts_continue_with_them(cluster, tmp_path):
    options = addresses("ann", "bob", "windows")
    ann = await cluster.node("ann", **options["ann"])
    bob = await cluster.node("bob", **options["bob"])
    await bob.join(ann.name)
    ann.entities.register(Ledger)
    bob.entities.register(Ledger)
    writers = Writers(bob)
    async with writers.writing():
        async with windows_node(tmp_path, contact_nodes=[ann.name], **options["windows"]):
            await ask(bob, "host_ledgers")
            await until(lambda: any(bob.entities.owner(Ledger.kind, key) == WINDOWS for key in KEYS), TIMEOUT)
            await writers.progress()
        await writers.progress()
    await writers.check()
