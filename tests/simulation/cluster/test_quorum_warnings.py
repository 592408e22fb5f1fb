"""A candidate learns that its quorum is not a reachable majority."""

import asyncio

import pytest

from harness.stories import story

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("size", "effects"), [(2, ["nobody leads"]), (5, []), (6, ["two nodes can lead"])])
@story
async def test_a_wrong_quorum_is_logged_once_the_cluster_has_started(world, size, effects):
    first = await world.start("n0", lambda node: node.election.lead("feed", quorum=3))
    for number in range(1, size):
        await asyncio.sleep(3)
        await world.start(f"n{number}", contact_nodes=[first.name])
    await asyncio.sleep(30)
    warnings = [line.text for line in world.log if "has quorum=3" in line.text]
    assert all(effect in text for effect, text in zip(effects, warnings, strict=True))
    assert any("Keep 3 of them running" in text for text in warnings) == (size < 3)
