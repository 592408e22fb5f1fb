"""A cluster whose nodes have just started together has few links in its overlay."""

import asyncio
from itertools import islice

import pytest

from barrel_p2p.overlay.service import Overlay
from barrel_p2p.testing.world import World
from harness.internals import service_of
from harness.storage.histories import app

pytestmark = pytest.mark.slow


async def the_only_neighbour_fails(world):
    hosts = [world.host(f"shop-{number}") for number in range(4)]
    for host in hosts:
        await host.start(app, contact_nodes=[other.name for other in hosts])
    await world.until(lambda: all(len(host.node.nodes()) == 3 == len(host.node.members()) - 1 for host in hosts))
    views = [list(service_of(host.node, Overlay).active) for host in hosts]
    hub = next((world.hosts[view[0]] for view in views if len(view) == 1), None)
    if hub is None:
        return False
    hub.power_off()
    others = [host for host in hosts if host is not hub]
    for _ in range(200):
        await asyncio.sleep(0.1)
        assert all(other.name in host.node.members() for host in others for other in others)
    return True


@pytest.mark.costly
def test_connected_members_keep_their_leases_when_their_only_neighbour_falls_silent():
    outcomes = (World(seed).play(the_only_neighbour_fails) for seed in range(200))  # few seeds make such a neighbour
    assert len(list(islice(filter(None, outcomes), 2))) == 2
