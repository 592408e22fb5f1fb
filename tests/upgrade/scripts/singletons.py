"""A node that starts, calls and removes servers with global names."""

import asyncio

from commands import PATIENCE, obey, settings, until

from barrel_p2p import GenServer, Node, StartError, call, global_, is_alive, self_pid


class Singleton(GenServer):
    async def handle_call(self, request, from_):
        return self_pid().node


class Singletons:
    def __init__(self, node):
        self.node = node
        self.started = []

    async def meet(self, members):
        await until(lambda: self.node.members() == members, f"the members are {members}")
        for member in members:
            if member != self.node.name:
                await self.node.connect(member)
        await self.node.global_.sync(timeout=PATIENCE)

    async def start(self, name):
        """Return the node of the server that has the name afterwards."""
        try:
            self.started.append(await Singleton.start(name=global_(name)))
        except StartError as error:
            return error.reason[1].node
        return self.node.name

    async def take_over(self, name):
        self.started.append(await Singleton.start())
        await self.node.global_.re_register_name(name, self.started[-1], timeout=PATIENCE)

    async def remove(self, name):
        await self.node.global_.unregister_name(name, timeout=PATIENCE)

    async def finds(self, name, host):
        await until(lambda: getattr(self.node.global_.whereis_name(name), "node", None) == host, f"{name} is on {host}")
        assert host is None or await call(global_(name), "where", PATIENCE) == host
        assert all(map(is_alive, self.started)), "a server was killed for a clash"


async def main():
    async with Node(**settings()) as node:
        await obey(Singletons(node))


asyncio.run(main())
