"""A node with a persistent map of objects, services and broadcasts, all of which it writes in bursts."""

import asyncio
import uuid
from dataclasses import dataclass
from datetime import UTC, datetime

from commands import obey, settings, until

from barrel_p2p import Node, receive, sendable, spawn

ID = uuid.UUID(int=7)


@sendable("Replicas.Order")
@dataclass(frozen=True)
class Order:
    burst: int
    note: str = ""
    id: uuid.UUID = ID
    tags: frozenset[str] = frozenset({"", "tea"})
    at: datetime = datetime(2027, 1, 1, tzinfo=UTC)
    missing: None = None


class Replicas:
    def __init__(self, node):
        self.node = node
        self.orders = node.maps.open("orders", persist=True)
        self.heard = []
        spawn(self.listen)

    async def listen(self):
        self.node.gossip.subscribe("news")
        while True:
            _, (_, payload) = await receive()
            self.heard.append(payload)

    async def meet(self, count):
        await until(lambda: len(self.node.members()) == count, "all nodes have joined")
        await self.orders.synced()

    async def write(self, burst, keys, removed):
        for key in keys:
            self.orders[key] = Order(burst)
        for key in removed:
            self.orders.discard(key)
        for key in keys:
            self.node.registry.register(f"name {burst} {key}", spawn(receive))
        for key in keys:
            self.node.gossip.broadcast("news", [burst, key])

    async def cut(self, count):
        for neighbour in self.node.active_view()[:count]:
            self.node.disconnect(neighbour)

    async def has(self, orders, broadcasts):
        """Return all broadcasts so far. There is a name for each."""

        def has_all():
            names = [name for name in self.node.registry.list() if str(name).startswith("name ")]
            has_orders = dict(self.orders) == {key: Order(burst) for key, burst in orders}
            return has_orders and len(names) == broadcasts <= len(self.heard)

        await until(has_all, "all has arrived")
        return self.heard

    async def clear(self):
        self.orders.clear()

    async def stored(self):
        assert all(order == Order(order.burst) for order in self.orders.values())
        return sorted([key, order.burst] for key, order in self.orders.items())


async def main():
    async with Node(**settings()) as node:
        await obey(Replicas(node))


asyncio.run(main())
