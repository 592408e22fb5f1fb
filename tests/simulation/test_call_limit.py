"""The limit of a calling node holds up only calls that would queue anyway."""

import asyncio

import pytest

from barrel_p2p import Entity, method
from harness.stories import story

CALLS = 500  # more than the first limit of a host


class Room(Entity):
    kind = "room"

    async def init(self, key):
        self.count = 0

    @method
    async def enter(self) -> int:
        self.count += 1
        return self.count

    @method(concurrent=True)
    async def poll(self) -> None:
        await asyncio.sleep(4)

    @method
    async def visit(self, other: int) -> int:
        return await Room.ref(other).enter()


async def all_at_once(world, call):
    (host,) = await world.cluster(1, lambda node: node.entities.register(Room))
    await host.run(Room.ref("first", timeout=60).enter)

    async def burst():
        return await asyncio.gather(*map(call, range(CALLS)))

    return await host.run(burst)


@story
async def test_calls_that_wait_keep_their_order(world):
    assert await all_at_once(world, lambda _: Room.ref(0).enter()) == list(range(1, CALLS + 1))


@pytest.mark.parametrize("keys", [1, CALLS])
@story
async def test_long_polls_give_up_their_places(world, keys):
    assert await all_at_once(world, lambda number: Room.ref(number % keys).poll()) == [None] * CALLS


@story
async def test_nested_calls_do_not_wait_for_their_callers(world):
    assert await all_at_once(world, lambda number: Room.ref(number).visit(CALLS + number)) == [1] * CALLS
