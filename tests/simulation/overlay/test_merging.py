"""The sides of a partition find each other again without ``contact_nodes``."""

import asyncio

import pytest

from barrel_p2p.overlay.hyparview.passive import MAX_LOST
from harness.stories import story


@pytest.mark.slow
@story
async def test_members_that_come_and_go_do_not_displace_the_other_side(world):
    east = await world.start("east")
    west = await world.start("west")
    await west.run(west.node.join, east.name)
    await asyncio.sleep(15)
    jobs = {side: [world.host(f"{side.name[:4]}{number}") for number in range(MAX_LOST + 1)] for side in (east, west)}
    world.partition([east, *jobs[east]], [west, *jobs[west]])
    await asyncio.sleep(90)
    for side, hosts in jobs.items():
        for job in hosts:
            await job.start()
            await job.run(job.node.join, side.name)
            await job.stop()
    await asyncio.sleep(500)  # The passive views forget the other side.
    world.heal()
    await world.until(lambda: west.name in east.node.members(), within=600)
