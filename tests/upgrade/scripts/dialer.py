"""A member or a client that calls other nodes. For it, the host ``stale.test`` has an outdated address."""

import asyncio
import socket

from commands import obey, settings

import barrel_p2p
from barrel_p2p import BarrelError, Node


class Dialer:
    def __init__(self, node):
        self._node = node

    async def members(self):
        return self._node.members()

    async def dial(self, names):
        """Return the errors."""
        failures = []
        for name in set(names) - {self._node.name}:
            try:
                await self._node.rpc(name, "dialer", "name", timeout=60)
            except BarrelError as error:
                failures.append(str(error))
        return failures


async def main():
    resolve = socket.getaddrinfo
    socket.getaddrinfo = lambda host, *rest, **more: resolve(host.replace("stale.test", "127.0.0.99"), *rest, **more)
    options = settings()
    name = options.pop("name")
    async with barrel_p2p.client(**options) if name == "client" else Node(name, **options) as node:
        node.export(lambda: node.name, module="dialer", name="name")
        await obey(Dialer(node))


asyncio.run(main())
