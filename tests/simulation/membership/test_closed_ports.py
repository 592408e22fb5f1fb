"""A host that starts after a kill never had a channel to the killed node, and learns of its end from a dial."""

import asyncio

import pytest

from barrel_p2p import NotConnected, call, entity
from barrel_p2p.membership.peer import PathState
from barrel_p2p.membership.service import Membership
from harness.internals import service_of
from harness.storage.histories import KIND, app, is_settled
from harness.stories import story


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.3, 3])
@story
async def test_no_key_waits_for_the_lease_of_a_host_that_was_killed_before_a_start(world, seconds):
    steady, killed, restarted = hosts = await world.cluster(3, app)
    await world.until(lambda: is_settled(hosts))
    await steady.run(call, entity(KIND, "ann"), "tea")
    await restarted.stop()
    killed.kill()
    await asyncio.sleep(seconds)
    await restarted.start()
    await asyncio.sleep(1.5)
    await asyncio.gather(*(steady.run(call, entity(KIND, key), "tea", 1) for key in range(12)))
    assert killed.name in restarted.node.members()


@story
async def test_a_heartbeat_disproves_a_dial_to_a_wrong_port_for_good(world):
    seed, hidden = await world.cluster(2)
    world.cut(new := world.host("new"), hidden)
    await new.start(contact_nodes=[seed.name])
    await world.until(lambda: hidden.name in new.node.members())
    changes = []
    service_of(new.node, Membership).watch(changes.append)

    async def refuse(name):
        raise NotConnected("nobody listens on that port", "unreachable")

    new.port.listener._try = refuse
    for _ in range(15):
        assert not await new.run(new.node.ping, hidden.name)
        await asyncio.sleep(1)
    paths = [change.after.path for change in changes if change.after.path is not change.before.path]
    assert paths == [PathState.DIALLED_CLOSED, PathState.SILENT]
