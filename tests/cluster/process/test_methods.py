"""Streams on real nodes: large items, items that can't be sent, and a graceful stop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from barrel_p2p import GenServer, Refused, method
from barrel_p2p.testing import LocalCluster
from harness.process.placements import OTHER_NODE, SAME_NODE


class Source(GenServer):
    @method(concurrent=True)
    async def blocks(self, *sizes: int | None, pause: float = 0) -> AsyncIterator[Any]:
        for size in sizes:
            yield object() if size is None else bytes(size)
            await asyncio.sleep(pause)


@pytest.mark.parametrize("placement", [SAME_NODE, OTHER_NODE])
async def test_large_and_small_items_keep_their_order(placement: str) -> None:
    async with LocalCluster(2, max_message=1 << 20) as cluster:
        here, there = cluster.nodes
        source = Source.at(await Source.start(node=here if placement == SAME_NODE else there), here, timeout=60)
        sizes = [500_000, 1] * 20 + [500_000]
        assert [len(block) async for block in source.blocks(*sizes)] == sizes


async def test_an_item_that_is_not_sent_is_an_error() -> None:
    """On one node, nothing has to be sent."""
    async with LocalCluster(2, max_message=1 << 20) as cluster:
        here, there = cluster.nodes
        source = Source.at(await Source.start(node=there), here, timeout=60)
        with pytest.raises(Refused, match="an item was not sent"):
            await anext(source.blocks(2 << 20))
        reading = source.blocks(500_000, None)
        assert len(await anext(reading)) == 500_000
        with pytest.raises(Refused, match="object has no Erlang form"):
            await anext(reading)


async def test_a_node_that_stops_finishes_its_streams() -> None:
    """A reader on that node would stop with it."""
    async with LocalCluster(2) as cluster:
        here, there = cluster.nodes
        reading = Source.at(await Source.start(node=there), here, timeout=60).blocks(*range(40), pause=0.002)
        await anext(reading)
        stopping = asyncio.create_task(there.stop())
        assert [len(block) async for block in reading] == list(range(1, 40))
        await stopping
