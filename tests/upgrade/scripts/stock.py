"""A node whose keys and ids are attrs objects with caches."""

from __future__ import annotations

from functools import cached_property
from textwrap import indent

import attrs
from commands import PATIENCE, obey, settings

import barrel_p2p
from barrel_p2p import Entity, idempotency_key, method, sendable


@sendable("Shop.Labelled")
@attrs.frozen
class Labelled:
    name: str

    @cached_property
    def length(self):
        return len(self.name)


@sendable("Shop.Hashed")
@attrs.frozen(cache_hash=True, slots=False)
class Hashed:
    name: str


@sendable("Shop.HashedAnew")
@attrs.frozen
class HashedAnew:
    name: str


KEYS = dict.fromkeys([Labelled("tea"), Hashed("tea"), HashedAnew("tea")])  # which fills the cached hash


class Stock(Entity):
    kind = "stock"

    async def init(self, key, state=None):
        self.count = state

    @method(atomic=True)
    async def put(self, count):
        self.count = count
        await self.save(count)

    @method
    async def get(self):
        return self.count

    @method(atomic=True)
    async def order(self):
        return idempotency_key(Hashed("tea"))


class Shop:
    def __init__(self, node):
        self.node = node
        node.entities.register(Stock)

    async def fill(self):
        for count, key in enumerate(KEYS, 1):
            await Stock.ref(key, timeout=PATIENCE).put(count)

    async def counts(self):
        return [await Stock.ref(key, timeout=PATIENCE).get() for key in KEYS]

    async def order(self):
        await Stock.ref("orders", timeout=PATIENCE, request_id=Labelled("tea")).order()

    async def follow(self, recipe):
        names = {"node": self.node, "Stock": Stock}
        exec("async def follow():\n" + indent(recipe, "    "), names)
        await names["follow"]()


if __name__ == "__main__":

    async def main(node):
        await obey(Shop(node))

    barrel_p2p.run(main, **settings())
