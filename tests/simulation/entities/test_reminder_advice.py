"""The error of a reminder without a majority names the option that helps."""

import asyncio

import pytest

from barrel_p2p import CallError, Entity, method
from harness.stories import story


class Bell(Entity):
    kind = "bell"

    async def init(self, key):
        pass

    @method
    async def set(self):
        await self.remind_after("ring", 1000, payload=bytes(1000))

    @method
    async def idle(self):
        pass

    async def handle_reminder(self, name, payload):
        pass


@pytest.mark.slow
@pytest.mark.parametrize("is_first", [False, True], ids=["a later one", "the first one of its kind"])
@story
async def test_a_reminder_without_a_majority(world, is_first):
    host, *others = await world.cluster(3)
    for each in (host, *others):
        await each.run(each.node.entities.register, Bell)
    await asyncio.sleep(30)
    bell = Bell.ref(1, host.node, timeout=60)
    await host.run(bell.idle if is_first else bell.set)
    for each in others:
        each.kill()
    await asyncio.sleep(60)
    with pytest.raises(CallError, match=r'reminders need.*on_partition="serve"'):
        await host.run(Bell.ref(2, host.node).set)
