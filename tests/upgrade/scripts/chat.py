"""A member or a client of a chat. Each subscribes, and one client publishes numbers and calls a pool."""

from __future__ import annotations

import asyncio

from commands import PATIENCE, obey, settings, until

from barrel_p2p import GenServer, Node, call, client, receive, spawn, via

POOL = via("pool", "moderation")


class Moderator(GenServer):
    async def handle_call(self, request, from_):
        return request


class Chat:
    def __init__(self, node):
        self.node = node
        self.heard = []
        self.said = 0
        self.rests = False

    async def listen(self):
        self.node.pubsub.subscribe("lobby")
        while True:
            self.heard.append(await receive())

    async def meet(self, names):
        await until(lambda: self.node.ready and set(self.node.members()) >= set(names), "all nodes are members")

    async def talk(self):
        self.talking = asyncio.create_task(self._talk())

    async def _talk(self):
        while not self.rests:
            await self.node.pubsub.publish("lobby", await call(POOL, self.said, PATIENCE))
            self.said += 1
            await asyncio.sleep(0.3)

    async def go_on(self, count):
        goal = self.said + count
        await until(lambda: self.said >= goal or self.talking.done(), f"{count} more lines are published")
        return self.said

    async def rest(self):
        self.rests = True
        await self.talking
        return self.said

    async def lines(self, count):
        await until(lambda: count - 1 in self.heard, "the last line has arrived")
        return self.heard


async def main():
    options = settings()
    name = options.pop("name")
    is_member = "@" in name
    async with Node(name, **options) if is_member else client(**options) as node:
        chat = Chat(node)
        spawn(chat.listen)
        if is_member:
            await Moderator.start(name=POOL)
        await obey(chat)


if __name__ == "__main__":
    asyncio.run(main())
