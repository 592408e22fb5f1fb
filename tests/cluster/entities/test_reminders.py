"""The reminders of entities in a real PostgreSQL."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from barrel_p2p import Entity, method
from barrel_p2p.storage import due
from barrel_p2p.storage.postgres import PostgresStore
from harness.cluster import new_cluster
from harness.storage.postgres import USER, Postgres


@pytest.mark.slow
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


@pytest.mark.slow
async def test_postgres_finds_due_records_by_an_index_that_it_makes_later(caplog) -> None:
    keys = [bytes((number % 4,)) + b"%04d" % number + bytes(600 * (number % 2)) for number in range(1200)]
    found = []

    async def note(key: bytes, due_ms: int) -> None:
        found.append((due_ms, key))

    async def write(key: bytes, data: bytes) -> None:
        await store.write((await store.take("cart", key))[0], data)

    with Postgres() as server:
        url = server.new_schema()
        table, store = f"{url.rpartition('=')[2]}.barrel_entities", PostgresStore(url)
        index = store.due_index()
        await asyncio.gather(*(write(key, due.header(5) + b"early") for key in keys[:600]))
        server.sql(f"ALTER TABLE {table} OWNER TO CURRENT_USER; GRANT ALL ON {table} TO {USER}")
        assert not await index.is_usable() and "CREATE INDEX CONCURRENTLY" in caplog.text
        server.sql(f"ALTER TABLE {table} OWNER TO {USER}")
        assert await index.is_usable()
        await asyncio.gather(*(write(key, due.header(7) + b"late") for key in keys[600:]))
        await write(keys[0], b"no longer due")
        await write(keys[1], due.header(8))
        await index.find("cart", b"\0\1\2", 7, note)
        by_index, found = found, []
        await due.scan(store, "cart", b"\0\1\2", 7, note)
        await store.close()
    expected = sorted((5 if number < 600 else 7, key) for number, key in enumerate(keys) if number > 1 and key[0] < 3)
    assert by_index == expected == sorted(found)


def test_a_postgres_store_that_writes_other_bytes_has_no_index() -> None:
    pytest.importorskip("asyncpg")

    class Encrypted(PostgresStore):
        async def write(self, claim, state):
            await super().write(claim, state[::-1])

    assert Encrypted("postgresql://localhost/shop").due_index() is None
