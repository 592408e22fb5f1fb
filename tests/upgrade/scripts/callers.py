"""A node or a client that calls a pool without a pause. Each node has an instance."""

import asyncio

from commands import obey, settings, until

from barrel_p2p import CallError, GenServer, Node, call, client, spawn, via

POOL = via("pool", "echoes")


class Echo(GenServer):
    async def handle_call(self, request, caller):
        return request


class Caller:
    def __init__(self, node):
        self.node = node
        self.calls = 0
        self.failures = []

    async def keep_calling(self):
        while True:
            try:
                await call(POOL, self.calls, timeout=30)
            except CallError as error:
                self.failures.append(repr(error))
            self.calls += 1
            await asyncio.sleep(0.005)

    async def reach(self, names):
        """Call the instance of each node, and return all failures so far."""

        def instances():
            return {service.node: service.pid for service in self.node.registry.lookup("echoes")}

        await until(lambda: instances().keys() == set(names), f"the pool has {names}")
        for pid in instances().values():
            assert await call(pid, 1, timeout=30) == 1
        if not self.calls:
            spawn(self.keep_calling)
            await until(lambda: self.calls, "a call has ended")
        return self.failures

    async def pins(self):
        return sorted(self.node.keys.pins)


async def main():
    options = settings()
    name = options.pop("name")
    async with client(**options) if name == "client" else Node(name, **options) as node:
        if name != "client":
            await Echo.start(name=POOL)
        await obey(Caller(node))


asyncio.run(main())
