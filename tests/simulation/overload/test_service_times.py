"""An idle entity isn't slow, and a slow method says nothing about another one, or about its own future."""

import asyncio
from contextlib import suppress

import pytest

from barrel_p2p import CallTimeout, Entity, Overloaded, method
from harness.stories import story

pytestmark = pytest.mark.slow


class Room(Entity):
    kind = "room"

    @method(concurrent=True)
    async def poll(self, seconds):
        await asyncio.sleep(seconds)

    @method
    async def think(self, seconds):
        await asyncio.sleep(seconds)

    @method
    async def rest(self, seconds):
        await asyncio.sleep(seconds)

    @method
    async def read(self):
        return "read"


async def caller_with_polls(world, polls):
    """With many open calls, a node limits further ones."""
    host, caller = await world.cluster(2)
    await host.run(host.node.entities.register, Room)
    await caller.run(Room.ref("lobby", timeout=30).read)
    return caller, [caller.run(Room.ref(key, timeout=90).poll, 60) for key in range(polls)]


async def reads(caller, count, pause):
    calls = []
    for _ in range(count):
        calls.append(caller.run(Room.ref("lobby").read))
        await asyncio.sleep(pause)
    return await asyncio.gather(*calls, return_exceptions=True)


@story
async def test_the_pauses_between_rare_calls_are_no_service_time(world):
    caller, calls = await caller_with_polls(world, 70)
    calls.append(caller.run(Room.ref("lobby", timeout=90).poll, 60))
    await reads(caller, 8, 1)
    calls.append(caller.run(Room.ref("lobby").think, 3))
    assert await reads(caller, 150, 0.02) == ["read"] * 150
    await asyncio.gather(*calls)


@pytest.mark.parametrize(("polls", "slow_calls", "seconds"), [(0, 3, 3), (70, 45, 0.2)], ids=["mailbox", "caller"])
@story
async def test_quick_calls_are_answered_after_slow_ones(world, polls, slow_calls, seconds):
    caller, calls = await caller_with_polls(world, polls)
    calls += [caller.run(Room.ref("lobby", timeout=60).think, seconds) for _ in range(slow_calls)]
    assert (await reads(caller, 180, 0.05))[-40:] == ["read"] * 40
    await asyncio.gather(*calls)


@story
async def test_a_method_that_was_rejected_for_its_slowness_is_measured_again(world):
    caller, _ = await caller_with_polls(world, 0)
    lobby = Room.ref("lobby")

    async def keep_busy():
        while True:
            with suppress(CallTimeout):
                await lobby.rest(0.05)

    async def think(count, seconds):
        calls = []
        for _ in range(count):
            calls.append(caller.run(lobby.think, seconds))
            await asyncio.sleep(1)
        return await asyncio.gather(*calls, return_exceptions=True)

    for _ in range(4):
        caller.run(keep_busy)
    assert Overloaded in map(type, await think(15, seconds=3))
    await think(30, seconds=0.05)
    assert not any(await think(20, seconds=0.05))
