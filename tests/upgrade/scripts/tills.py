"""A host of tills, which count payments that have external ids."""

from __future__ import annotations

from commands import PATIENCE, obey, settings, until

import barrel_p2p
from barrel_p2p import BarrelError, Entity, method


class Till(Entity):
    kind = "till"

    async def init(self, key, state=None):
        self.count = state or 0

    @method(atomic=True)
    async def pay(self):
        self.count += 1
        await self.save(self.count)
        return self.count


class Receipts(Entity):
    """It has no state that could fail to open."""

    kind = "receipts"

    @method(atomic=True)
    async def pay(self):
        return 0


class Shop:
    def __init__(self, node):
        self.node = node
        node.entities.register(Till)
        node.entities.register(Receipts)

    async def ready(self):
        await until(lambda: self.node.ready, "the node is ready")

    async def key_on(self, name):
        await until(lambda: any(self.node.entities.owner(Till, key) == name for key in range(50)), "it owns a key")
        return next(key for key in range(50) if self.node.entities.owner(Till, key) == name)

    async def pay(self, kind, key, first, end):
        entity = {"till": Till, "receipts": Receipts}[kind]
        return [await entity.ref(key, timeout=PATIENCE, request_id=each).pay() for each in range(first, end)]

    async def error_of(self, kind, key):
        try:
            await self.pay(kind, key, 0, 1)
        except BarrelError as error:
            return str(error)


if __name__ == "__main__":

    async def main(node):
        await obey(Shop(node))

    barrel_p2p.run(main, **settings())
