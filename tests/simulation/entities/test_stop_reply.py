"""An entity that answers a call with ``Stop``."""

import asyncio

import pytest

from barrel_p2p import GenServer, Stop, call, entity
from harness.stories import story

pytestmark = pytest.mark.slow


class Journal(GenServer):
    async def init(self, key, state=None):
        self.closings = state or 0

    async def handle_call(self, request, from_):
        return Stop("normal", reply="closed") if request == "close" else self.closings

    async def terminate(self, reason):
        await asyncio.sleep(2)
        await self.save(self.closings + 1)


@story
async def test_an_entity_replies_after_terminate_and_handles_the_call_once(world):
    members = await world.cluster(3, lambda node: node.entities.register("journal", Journal))
    for closings, member in enumerate(members, 1):
        assert await member.run(call, entity("journal", "ann"), "close", 60) == "closed"
        assert await member.run(call, entity("journal", "ann"), "count", 60) == closings
