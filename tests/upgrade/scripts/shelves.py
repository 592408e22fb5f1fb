"""A host of a class whose ``store`` 0.12.0 ignores, because one of its methods uses that name."""

from __future__ import annotations

import asyncio

from commands import PATIENCE, obey, settings

from barrel_p2p import CallError, Entity, Node, method


class Shelf(Entity):
    kind = "shelf"

    async def init(self, key, state=None):
        self.items = state or []

    @method
    async def put(self, item):
        self.items.append(item)
        await self.save(self.items)
        return self.items

    def remember(self, cache):
        cache.store(self.items)


class Shelves:
    def __init__(self, node: Node) -> None:
        self.node = node

    async def host(self, url, options):
        Shelf.store = url
        self.node.entities.register(Shelf, **options)

    async def put(self, item):
        return await Shelf.ref("kitchen", timeout=PATIENCE).put(item)

    async def refusal(self):
        try:
            await Shelf.ref("kitchen", timeout=5).put("never")
        except CallError as error:
            return str(error)

    async def back_up(self, file):
        await self.node.entities.backup(Shelf, file)

    async def restore(self, file):
        await self.node.entities.restore(Shelf, file, overwrite=True)


async def main() -> None:
    async with Node(**settings()) as node:
        await obey(Shelves(node))


if __name__ == "__main__":
    asyncio.run(main())
