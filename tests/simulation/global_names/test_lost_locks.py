"""Only the members know of a client's lock. So its block ends once no member holds the lock."""

import asyncio

import pytest

from barrel_p2p import Atom, LockLost, spawn
from harness.stories import story


async def locked_job(world):
    """Return two members, and the list of what has happened to the block of a client."""
    members = [world.host(name) for name in ("a", "b")]
    contacts = [member.name for member in members]
    await asyncio.gather(*(member.start(contact_nodes=contacts) for member in members))
    script = await world.client(contact_nodes=contacts)
    events = []

    async def job():
        try:
            async with script.node.global_.trans((Atom("job"), 1)):
                events.append("began")
                await asyncio.sleep(100)
            events.append("ended")
        except LockLost:
            events.append("lost")

    await script.run(spawn, job)
    await world.until(lambda: events)
    return members, events


@pytest.mark.slow
@pytest.mark.parametrize("end", ["stop", "kill"])
@story
async def test_a_block_ends_when_all_members_do(world, end):
    members, events = await locked_job(world)
    for member in members:
        if end == "stop":
            await member.stop()
        else:
            member.kill()
    await asyncio.sleep(60)
    assert events == ["began", "lost"]


@pytest.mark.slow
@story
async def test_a_block_outlasts_a_rolling_update(world):
    members, events = await locked_job(world)
    for member in members:
        await member.stop()
        await member.start()
        await asyncio.sleep(20)
    await asyncio.sleep(100)
    assert events == ["began", "ended"]
