"""``barrel maps put`` and ``delete`` judge by the member's copy, and not by their own."""

import asyncio

import pytest

from barrel_p2p import Refused
from barrel_p2p.cli import maps
from harness.stories import story

pytestmark = pytest.mark.slow


async def delete(node, member, key, after_s):
    await node.join(member)
    copy = node.maps.open("flags")
    await copy.synced()
    await asyncio.sleep(after_s)
    await maps._change(node, copy, key, maps._ABSENT)


@story
async def test_the_past_broadcast_of_a_value_is_no_refusal_of_its_removal(world):
    (member,) = await world.cluster(1)
    flags = await member.run(member.node.maps.open, "flags")
    for after_ms in range(200, 260, 2):
        await member.run(flags.__setitem__, "read_only", True)
        command = await world.client()

        await command.run(delete, command.node, member.name, "read_only", after_ms / 1000)

        assert "read_only" not in flags
        await command.stop()
        await asyncio.sleep(31)  # Only recent broadcasts are announced to a newcomer.


async def put(node, member, key, value):
    await node.join(member)
    copy = node.maps.open("flags")
    await copy.synced()
    await maps._change(node, copy, key, value)


@story
async def test_a_refused_put_fails_unless_the_member_has_that_value_already(world):
    member = await world.start("member", lambda node: node.maps.open("flags", persist=True).update(mode="old"))
    await member.stop()
    await member.start(lambda node: node.maps.open("flags", persist=True, validator=lambda value: value is True))

    again = await world.client()
    await again.run(put, again.node, member.name, "mode", "old")
    await again.stop()
    other = await world.client()
    with pytest.raises(Refused, match="has refused the change"):
        await other.run(put, other.node, member.name, "mode", "new")
