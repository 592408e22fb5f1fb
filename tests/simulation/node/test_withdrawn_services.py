"""The last calls of a stopping node find its services for as long as those exist."""

import asyncio

import pytest

from barrel_p2p import GenServer, exit, method, receive, spawn
from harness.stories import story


class Desk(GenServer):
    async def init(self, node):
        self.registry = node.registry

    @method
    async def look_twice(self, end):
        helper = spawn(receive)
        self.registry.register("helper", helper)
        await asyncio.sleep(2)  # The stop begins meanwhile.
        before = self.registry.lookup("helper")
        if end == "exit":
            exit(helper, "gone")
        else:
            self.registry.unregister("helper")
        await asyncio.sleep(0.1)
        return len(before), len(self.registry.lookup("helper"))


@pytest.mark.parametrize("end", ["exit", "unregister"])
@story
async def test_a_service_that_ends_during_the_stop_is_no_longer_found(world, end):
    alice, bob = await world.cluster(2)
    desk = Desk.at(await alice.run(Desk.start, alice.node))
    answer = asyncio.ensure_future(bob.run(desk.look_twice, end))
    await asyncio.sleep(0.5)
    await alice.stop()
    assert await answer == (1, 0)
