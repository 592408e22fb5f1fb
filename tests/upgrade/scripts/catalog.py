"""A node that returns and passes on records, and that keeps states under keys of an attrs class with caches."""

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from functools import cached_property
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
from commands import PATIENCE, obey, settings, until

from barrel_p2p import Entity, Node, method, sendable


@sendable("Catalog.Article")
@attrs.frozen(cache_hash=True)
class Article:
    name: str

    @cached_property
    def title(self):
        return self.name.title()


@dataclass
class Order:
    id: UUID
    at: datetime
    price: Decimal
    notes: dict


ZONES = [None, UTC, ZoneInfo("Europe/Berlin")]
ORDERS = [Order(UUID(int=n), datetime(2026, 1, 1, tzinfo=ZONES[n % 3]), Decimal(n), {"a": None}) for n in range(1000)]


class Stock(Entity):
    kind = "stock"

    async def init(self, key, state=None):
        pass

    @method
    async def put(self, state):
        await self.save(state)


class Catalog:
    def __init__(self, node):
        self.node = node
        node.export(self.relay, module="catalog")

    async def relay(self, route, value):
        if not route:
            return value
        return await self.node.rpc(route[0], "catalog", "relay", [route[1:], value], timeout=PATIENCE)

    async def send_orders(self, route):
        """Return the bytes of the first hop."""
        await self.node.connect(route[0])
        before = self.node.statistics().peers[route[0]].sent_bytes
        assert await self.relay(route, ORDERS) == ORDERS
        return self.node.statistics().peers[route[0]].sent_bytes - before

    async def await_disconnect(self, peer):
        await until(lambda: peer not in self.node.nodes(), f"{peer} is disconnected")

    async def finds_article(self, route):
        return Article("tea") in await self.relay(route, {Article("tea"): 1})

    async def host(self):
        self.node.entities.register(Stock)

    async def put(self, name, count):
        await Stock.ref(Article(name), timeout=PATIENCE).put(count)

    async def state(self, name):
        return await self.node.entities.state(Stock, Article(name))

    async def states(self):
        """A row has the texts of a key as binaries."""
        return sorted([[key.name.decode(), state] async for key, state in self.node.entities.states(Stock)])

    async def backup(self):
        return await self.node.entities.backup(Stock, "stock.backup")

    async def move(self):
        """The recipe of the changelog."""
        async for key, state in self.node.entities.states(Stock):
            if await self.node.entities.state(Stock, key) is None:
                await Stock.ref(key, timeout=PATIENCE).put(state)


async def main():
    async with Node(**settings()) as node:
        await obey(Catalog(node))


asyncio.run(main())
