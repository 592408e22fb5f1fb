"""A node with a map in memory and one on disk, which notes the broadcasts that it gets."""

import asyncio

from commands import obey, settings, until

from barrel_p2p import Node, receive, spawn


class Tokens:
    def __init__(self, node):
        self.node = node
        self.maps = [node.maps.open("memory"), node.maps.open("disk", persist=True)]
        self.heard = []
        for copy in self.maps:
            copy[str(node.name)] = "started"
        spawn(self.listen)

    async def listen(self):
        self.node.gossip.subscribe("steps")
        while True:
            _, (_, step) = await receive()
            self.heard.append(step)

    async def meet(self, count):
        await until(lambda: len(self.node.active_view()) == count - 1, "all nodes are neighbours")
        for copy in self.maps:
            await copy.synced()

    async def step(self, number):
        """Replace the token of the last step."""
        for copy in self.maps:
            copy[f"token {number}"] = "valid"
            copy.discard(f"token {number - 1}")
        self.node.gossip.broadcast("steps", number)

    async def flush(self):
        """0.11.0 has no ``flush``."""
        for copy in self.maps:
            await copy.flush()

    async def has_step(self, number, names):
        """Return the broadcasts of this run, and the tombstones of each map."""
        keys = {f"token {number}", *names}
        await until(lambda: all(set(copy) == keys for copy in self.maps), f"the maps have {keys}")
        await until(lambda: number in self.heard, "the broadcast has come")
        return self.heard, [copy.statistics().tombstones for copy in self.maps]


async def main():
    async with Node(**settings()) as node:
        await obey(Tokens(node))


asyncio.run(main())
