"""A host of entities with reminders."""

import asyncio

from commands import PATIENCE, obey, settings, until

import barrel_p2p
from barrel_p2p import Entity, method


class Locker(Entity):
    kind = "locker"

    async def init(self, key, state=None):
        self.item = state

    @method
    async def put(self, item):
        self.item = item
        await self.save(item)
        await self.remind_after("empty", 3600)

    @method
    async def get(self):
        return self.item

    async def handle_reminder(self, name):
        pass


class Station:
    def __init__(self, node):
        self.node = node
        node.entities.register(Locker)

    async def ready(self, hosts):
        await until(lambda: self.node.ready and len(self.node.members()) == hosts, "all hosts are there")

    async def put(self, count, item):
        await asyncio.gather(*(Locker.ref(key, timeout=PATIENCE).put(item) for key in range(count)))

    async def items(self, count):
        return await asyncio.gather(*(Locker.ref(key, timeout=PATIENCE).get() for key in range(count)))


if __name__ == "__main__":

    async def main(node):
        await obey(Station(node))

    barrel_p2p.run(main, **settings())
