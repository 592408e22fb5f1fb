"""A node whose instance of a pool has metadata. Only the commands that say so need 0.14.0."""

import asyncio
import inspect

from commands import PATIENCE, obey, settings, until

from barrel_p2p import CallError, GenServer, Node, NoProc, method, self_pid, via

HEDGED = "hedged" if "hedged" in inspect.signature(method).parameters else "idempotent"  # since 0.15.0


class Model(GenServer):
    @method(max_concurrency=2, **{HEDGED: True})
    async def ask(self, seconds):
        await asyncio.sleep(seconds)
        return self_pid().node

    @method
    async def loss(self):
        return float("nan")


class Zones:
    def __init__(self, node):
        self.node = node

    async def offer_and_update(self, meta):
        await Model.start(name=via("pool", "models"))
        await until(lambda: self.node.registry.lookup_local("models"), "the server is offered")
        self.node.registry.update("models", meta)

    async def offer_with(self, meta):
        await Model.start(name=via("pool", "models", meta=meta))  # since 0.14.0

    async def zones(self, count):
        def known():
            return sorted(each.meta["zone"] for each in self.node.registry.lookup("models") if each.meta)

        await until(lambda: len(known()) == count, "all zones are known")
        return known()

    async def ask(self, calls, seconds, choice):
        """Who answers so many calls at once. A ``choice`` needs 0.14.0."""
        model = Model.at(via("pool", "models", **choice), timeout=PATIENCE)
        try:
            return sorted(await asyncio.gather(*(model.ask(seconds) for _ in range(calls))))
        except NoProc as error:
            return str(error)

    async def ask_any(self, zones):
        """It needs 0.15.0."""
        return await self.ask(1, 0, {"where": {"zone": set(zones)}})

    async def loss(self, zone):
        try:
            return str(await Model.at(via("pool", "models", where={"zone": zone}), timeout=PATIENCE).loss())
        except CallError as error:
            return str(error)


async def main():
    async with Node(**settings()) as node:
        await obey(Zones(node))


asyncio.run(main())
