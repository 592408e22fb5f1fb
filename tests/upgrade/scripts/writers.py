"""A node that writes to a map, the registry and a group in each turn of its event loop."""

import asyncio

from commands import obey, settings, until

from barrel_p2p import Atom, Node, exit, receive, spawn


class Writers:
    def __init__(self, node):
        self.node = node
        self.table = node.maps.open("table")
        self.reasons = {}
        self.news = 0
        spawn(self.listen)

    async def listen(self):
        self.node.registry.subscribe(pattern="^user")
        self.node.gossip.subscribe("news")
        while True:
            match await receive():
                case (_, ("service_down", _, _, reason)):
                    self.reasons[reason] = self.reasons.get(reason, 0) + 1
                case ("plumtree_broadcast", _):
                    self.news += 1

    async def meet(self, count):
        await until(lambda: len(self.node.members()) == count, "all nodes have joined")
        await self.table.synced()

    async def begin(self, count):
        spawn(self.write, count)

    async def write(self, count):
        """Each kind of write has its own loop, so that the writes are joined. Every third service crashes."""
        name = self.node.name
        pids = [spawn(receive) for _ in range(count)]
        for number in range(count):
            self.table[name, number] = number
            await asyncio.sleep(0)
        for pid in pids:
            self.node.groups.join("room", pid)
            await asyncio.sleep(0)
        for number, pid in enumerate(pids):
            self.node.registry.register(f"user {name} {number}", pid)
            await asyncio.sleep(0)
        for number, pid in enumerate(pids):
            if number % 3 == 0:
                exit(pid, Atom("crash"))
            elif number % 3 == 1:
                self.node.registry.unregister(f"user {name} {number}")
            await asyncio.sleep(0)
        for number in range(count):
            self.node.gossip.broadcast("news", number)
            await asyncio.sleep(0)

    def counts(self):
        names = [name for name in self.node.registry.list() if str(name).startswith("user")]
        return [len(self.table), len(names), len(self.node.groups.members("room")), self.news]

    async def has(self, counts):
        """Return the reasons of the crashes that this node has heard of."""
        try:
            await until(lambda: self.counts() == counts, f"the counts are {counts}")
        except AssertionError as error:
            error.add_note(f"They are {self.counts()}.")
            raise
        return self.reasons


async def main():
    async with Node(**settings()) as node:
        await obey(Writers(node))


asyncio.run(main())
