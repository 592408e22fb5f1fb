"""A replicated map through a partition of ten minutes: copies converge, no write is lost, nothing removed comes back.

``TEST_SEEDS=100`` runs more seeds. The name of a test has its seed.
"""

import asyncio
import os

import pytest

from barrel_p2p import Atom
from barrel_p2p.replication.map_state import HARD_HORIZONS
from harness.crashes import crash, lossy_world, reunited, running, split, start_all

pytestmark = pytest.mark.slow

SEEDS = int(os.environ.get("TEST_SEEDS", "2"))
KEYS = [*range(12), 1.0, True, "k", Atom("a"), (1, [2.0])]
TTL_S = 60
PARTED = 600


def copy(node):
    return node.maps.open("m", persist=True, tombstone_ttl_ms=TTL_S * 1000)


async def check_convergence(copies, values):
    await asyncio.sleep(120)  # some rounds of anti-entropy
    for one in copies:
        assert [one.get(key) for key in KEYS] == values
    assert len({one._state.root() for one in copies}) == 1


async def story(world):
    rng, last, written = world.rng, [None] * len(KEYS), 0

    async def write(until):
        nonlocal written
        while world.now < until:
            await asyncio.sleep(rng.uniform(0.2, 2.8))  # longer than two clocks differ, so the last writer is known
            host, number, written = rng.choice(running(world)), rng.randrange(len(KEYS)), written + 1
            if rng.random() < 0.6:
                await host.run(copy(host.node).__setitem__, KEYS[number], written)
                last[number] = written
            else:
                await host.run(copy(host.node).discard, KEYS[number])
                last[number] = None

    hosts = await start_all(world, 8, copy, lease_ms=60_000)  # fewer heartbeats save CPU time
    for host in hosts:
        host.jump_clock(HARD_HORIZONS * TTL_S)  # the map is old, so removals don't wait for a newcomer
    await asyncio.gather(
        write(world.now + PARTED + 60),
        split(world, 3, at=30, lasts=PARTED),
        crash(world, 2, at=90, restart=60),
        crash(world, 2, at=PARTED - 60, restart=200),  # they come back after the partition
    )
    await reunited(world)
    copies = [copy(host.node) for host in hosts]
    await check_convergence(copies, last)
    assert written > 300
    assert None in last, "else nothing could come back"

    # Nodes have restarted, so a tombstone may stay until the hard horizon.
    await world.until(lambda: not any(one.statistics().tombstones for one in copies), within=HARD_HORIZONS * TTL_S)
    await check_convergence(copies, last)


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(SEEDS))
def test_a_map_outlives_ten_minutes_of_partition(seed):
    lossy_world(seed, loss=0.02).play(story)
