"""The reminder of an entity whose host has no lasting disk, with a real PostgreSQL."""

from __future__ import annotations

import asyncio
from pathlib import Path

from barrel_p2p import Entity, method
from harness.cluster import new_cluster
from harness.storage.postgres import Postgres


async def test_a_reminder_in_postgres_wakes_its_entity_on_a_new_host(tmp_path: Path) -> None:
    woken: asyncio.Queue[tuple[str, str, str, list[str]]] = asyncio.Queue()

    class Cart(Entity):
        kind = "cart"

        async def init(self, key: str, state: list[str] | None = None) -> None:
            self.items = state or []

        @method
        async def add(self, item: str) -> None:
            await self.remind_after("next week", 7 * 86_400)
            await self.remind_after("expire", 0)
            await self.save([item])

        async def handle_reminder(self, name: str) -> None:
            if self.node.name.startswith("first"):  # only if the machine is so slow that this host still runs
                raise OSError("too early")
            woken.put_nowait((self.node.name, self.key, name, self.items))

    with Postgres() as server:
        url = server.new_schema()
        for name in ("first", "second"):
            (tmp_path / name).mkdir()
            async with new_cluster(tmp_path / name) as cluster:
                node = await cluster.node(name)
                node.entities.register(Cart, store=url)
                if name == "first":
                    await Cart.ref("ann", node, timeout=60).add("tea")
                else:
                    assert await woken.get() == (node.name, "ann", "expire", ["tea"])
