"""The limit of a calling node holds up only calls that would queue anyway."""

import asyncio

import pytest

from barrel_p2p import Entity, Overloaded, method
from barrel_p2p.entities.hosting.process import EntityLoop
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
    async def clean(self) -> None:
        await asyncio.sleep(0.05)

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


@pytest.mark.slow
@pytest.mark.parametrize("keys", [1, CALLS])
@story
async def test_long_polls_give_up_their_places(world, keys):
    assert await all_at_once(world, lambda number: Room.ref(number % keys).poll()) == [None] * CALLS


@pytest.mark.slow
@story
async def test_a_long_poll_does_not_walk_through_all_open_calls(world, monkeypatch):
    walk, walks = EntityLoop._awaited_calls, []
    monkeypatch.setattr(EntityLoop, "_awaited_calls", lambda loop: walks.append(loop) or walk(loop))
    await all_at_once(world, lambda _: Room.ref(0).poll())
    assert len(walks) < 10


@story
async def test_an_overloaded_throttle_rejects_on_arrival_but_lets_a_retrying_task_sleep(world):
    (host,) = await world.cluster(1, lambda node: node.entities.register(Room))

    async def seconds_until_rejection():
        began = world.now
        with pytest.raises(Overloaded):
            await Room.ref(0, timeout=5).clean()
        return world.now - began

    async def rush():
        await Room.ref(0, timeout=60).enter()
        calls = asyncio.gather(*(Room.ref(0, timeout=20).clean() for _ in range(300)))
        await asyncio.sleep(7)
        assert await seconds_until_rejection() == 0
        assert await seconds_until_rejection() > 0
        assert not any(await calls)

    await host.run(rush)


@pytest.mark.slow
@story
async def test_nested_calls_do_not_wait_for_their_callers(world):
    assert await all_at_once(world, lambda number: Room.ref(number).visit(CALLS + number)) == [1] * CALLS
