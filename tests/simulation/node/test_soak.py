"""The short form of ``make soak``: three days, in which nothing grows after the first one."""

import asyncio

import pytest

from barrel_p2p.term.node_name import FINGERPRINT_DIGITS
from barrel_p2p.testing.world import World
from soak import load

pytestmark = [pytest.mark.slow, pytest.mark.large]

HOURS, STEP_S = 84, 20


def test_nothing_grows_in_three_days():
    """Each step is an hour for the wall clocks, which decide on tombstones and writers. Timers get only ``STEP_S``."""

    async def soak(world):
        hosts = await world.cluster(3, load.prepare_host)
        samples = []
        for hour in range(HOURS):
            for host in hosts:
                host.jump_clock(3600)
            if hour == 10:
                await hosts[2].restart()
            client = world.host(f"client-{world.rng.randbytes(FINGERPRINT_DIGITS // 2).hex()}")
            client.jump_clock(3600 * (hour + 1))
            await client.start(contact_nodes=[host.name for host in hosts])
            await client.run(load.visit, client.node, f"client {hour}")
            await client.stop()
            await asyncio.gather(*(host.run(load.log_in, host.node, f"{host.name} {hour}") for host in hosts))
            await asyncio.sleep(STEP_S)
            if hour >= 36 and not hour % 4:
                samples.append(load.table_sizes(hosts[0].node))
        # Tombstones go when version vectors are exchanged, every 15 steps. Four samples span such a cycle.
        return load.grown(samples[:4], samples[-4:], margin=5)  # an entry for each client would add 20

    grown = World().play(soak, limit=10_000)
    assert not grown, "\n".join(grown)
