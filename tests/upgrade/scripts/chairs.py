"""A node that leads some names by votes, and notes what its candidates are told."""

import asyncio

from commands import obey, settings, until

from barrel_p2p import Node, receive, spawn


class Chairs:
    def __init__(self, node):
        self.node = node
        self.revoked = []

    async def meet(self, members):
        await until(lambda: self.node.members() == members, f"the members are {members}")

    async def stand(self, names):
        spawn(self.candidate, names)

    async def candidate(self, names):
        for name in names:
            self.node.election.lead(name, quorum=2)
        while True:
            _, name, what = await receive()
            if what == "revoked":
                self.revoked.append(name)

    async def leads(self, names):
        """Return the tokens."""
        await until(lambda: all(map(self.node.election.is_leader, names)), f"this node leads {names}")
        return [self.node.election.fence(name) for name in names]

    async def led_among(self, names):
        return [name for name in names if self.node.election.is_leader(name)]

    async def troubles(self):
        refused = self.node.statistics().overlay.refused
        return self.revoked + [reason for reason in refused if reason.startswith("barrel_p2p_votes")]


async def main():
    async with Node(**settings()) as node:
        await obey(Chairs(node))


asyncio.run(main())
