"""The connections that a program uses or keeps stay, and the others go."""

import asyncio
import itertools

import pytest

from harness.stories import story

pytestmark = pytest.mark.slow


@pytest.mark.costly
@story
async def test_a_used_connection_stays_for_five_minutes(world):
    hosts = await world.cluster(7)  # One node always has a free place, and keeps asking the others.
    await asyncio.sleep(15)
    pairs = list(itertools.combinations(hosts, 2))
    await asyncio.gather(*(one.run(one.node.ping, other.name) for one, other in pairs))
    for _ in range(29):
        await asyncio.sleep(10)
        assert all(other.name in one.node.nodes() for one, other in pairs)
    await world.until(lambda: any(other.name not in one.node.nodes() for one, other in pairs))


@story
async def test_a_kept_connection_is_never_idle(world):
    *others, device = await world.cluster(8, dist_gc_min_age_ms=3000, dist_gc_sweep_period_ms=1000)
    for other in others:
        await device.run(device.node.connect, other.name, keep=True)
    for _ in range(60):
        await asyncio.sleep(0.5)
        assert len(device.node.nodes()) == len(others)


@pytest.mark.costly
@story
async def test_a_seed_keeps_no_connection_for_the_nodes_that_joined_through_it(world):
    seed = await world.start("seed")
    for number in range(16):
        host = await world.start(f"n{number}")
        await host.run(host.node.join, seed.name)
    await asyncio.sleep(30)
    assert len(seed.node.nodes()) <= 10


@story
async def test_a_new_connection_to_a_lost_neighbour_ends_its_backoff(world):
    ann = await world.start("ann", contact_nodes=[])
    bob = await world.start("bob", contact_nodes=[])
    await ann.run(ann.node.join, bob.name)
    await asyncio.sleep(10)
    world.cut(ann, bob)
    await world.until(lambda: not ann.node.nodes() and not bob.node.nodes())
    await asyncio.sleep(20)
    world.heal()
    assert await ann.run(ann.node.ping, bob.name)
    await world.until(lambda: len(ann.node.members()) == len(bob.node.members()) == 2, within=5)
