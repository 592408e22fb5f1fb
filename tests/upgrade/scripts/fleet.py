"""A node that offers a service, and calls it."""

import asyncio
import os
from contextlib import suppress

from commands import PATIENCE, obey, settings, until

from barrel_p2p import CallError, CallTimeout, GenServer, Node, call, method, self_pid, via


class Worker(GenServer):
    async def handle_call(self, seconds, from_):
        await asyncio.sleep(float(seconds))
        return self_pid().node


class Tally(GenServer):
    total = 0

    @method
    async def add(self, amount, times=1):
        self.total += amount * times
        return self.total

    @method
    async def survive(self, victim):
        if self_pid().node == victim:
            os._exit(1)
        return self_pid().node


class Fleet:
    def __init__(self, node):
        self.node = node

    async def offer(self, registry):
        await Worker.start(name=via(registry, "work"))

    async def call(self, registry, request):
        await until(lambda: self.node.registry.lookup("work"), "the service is known")
        try:
            return await call(via(registry, "work"), request, PATIENCE)
        except CallError as error:
            return str(error)

    async def offer_limited(self):
        class Limited(GenServer):
            running = 0

            @method(max_concurrency=1, cancellable=True)
            async def work(self, seconds):
                self.running += 1
                try:
                    await asyncio.sleep(seconds)
                    return self.running
                finally:
                    self.running -= 1

        await Limited.start(name=via("pool", "work"))

    async def leave_hung_calls(self):
        """Return the most calls that run at once afterwards."""
        await self.call("pool", ("work", 0))
        with suppress(CallTimeout):
            await call(via("pool", "work"), ("work", 1000), 0.2)
        return max(await asyncio.gather(*(self.call("pool", ("work", 0.05)) for _ in range(3))))

    async def offer_tally(self):
        await Tally.start(name=via("pool", "work"))

    async def outlive(self, victim):
        """Make a call to each of two instances, of which one dies. Return who has answered."""

        class Interface(GenServer):
            @method(idempotent=True)  # since 0.9.0
            async def survive(self, victim): ...

        await until(lambda: len(self.node.registry.lookup("work")) == 2, "both instances are known")
        pool = Interface.at(via("pool", "work"), timeout=PATIENCE)
        return await asyncio.gather(pool.survive(victim), pool.survive(victim))

    async def cast_to_tally(self):
        from barrel_p2p import cast_method  # since 0.8.0

        await self.call("pool", ("add", 0))
        tally = Tally.at(via("pool", "work"), timeout=PATIENCE)
        cast_method(tally.add, 1)
        cast_method(tally.add, times=2, amount=3)
        return await tally.add(0)

    async def offer_by_name(self):
        await Tally.start(name="tally")
        self.node.export(divmod, module="tally")

    async def use_keywords_and_rpc(self, peer):
        await self.node.connect(peer)  # What waits for a connection has Erlang's forms anyway.
        total = await Tally.at(("tally", peer), timeout=PATIENCE).add(amount=7, times=2)
        return await self.node.rpc(peer, "tally", "divmod", [total, 4], PATIENCE)

    async def rush(self):
        await until(lambda: len(self.node.registry.lookup("work")) == 2, "both instances are known")
        return sorted(set(await asyncio.gather(*(self.call("pool", 0.05) for _ in range(10)))))

    async def time_out(self):
        with suppress(CallTimeout):
            await call(via("pool", "work"), 1, 0.01)

    async def reaches(self, name):
        async with asyncio.timeout(PATIENCE):
            while await self.call("pool", 0.01) != name:
                pass


async def main():
    async with Node(**settings()) as node:
        await obey(Fleet(node))


asyncio.run(main())
