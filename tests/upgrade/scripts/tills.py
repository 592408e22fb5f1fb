"""A host of tills, which count payments that have external ids."""

from __future__ import annotations

from commands import PATIENCE, obey, settings, until

import barrel_p2p
from barrel_p2p import Entity, method


class Till(Entity):
    kind = "till"

    async def init(self, key, state=None):
        self.count = state or 0

    @method(atomic=True)
    async def pay(self):
        self.count += 1
        await self.save(self.count)
        return self.count


class Shop:
    def __init__(self, node):
        self.node = node
        node.entities.register(Till)

    async def ready(self):
        await until(lambda: self.node.ready, "the node is ready")

    async def key_on(self, name):
        await until(lambda: any(self.node.entities.owner(Till, key) == name for key in range(50)), "it owns a key")
        return next(key for key in range(50) if self.node.entities.owner(Till, key) == name)

    async def pay(self, key, count):
        return [await Till.ref(key, timeout=PATIENCE, request_id=each).pay() for each in range(count)]


if __name__ == "__main__":

    async def main(node):
        await obey(Shop(node))

    barrel_p2p.run(main, **settings())
