"""With a quorum, a watch that has named the successor names the deposed leader only after a new election."""

import asyncio

import pytest

from barrel_p2p.testing.world import World
from guarantees.promises import promise
from harness.samples import seeds

pytestmark = pytest.mark.slow


async def stand(node, quorum):
    node.election.lead("feed", quorum=quorum)
    await asyncio.Event().wait()


async def follow(node, named):
    async for leader in node.election.watch("feed"):
        if leader is not None:
            named.append(leader.node)


async def depose(world, fault, quorum):
    """Return the first leader, the last one, and whom each other node has named."""
    old, *others = await world.cluster(5)
    named = {host: [] for host in others}
    old.run(stand, old.node, quorum)
    await world.until(lambda: old.node.election.is_leader("feed"))
    for host in others:
        host.run(stand, host.node, quorum)
        host.run(follow, host.node, named[host])
    await asyncio.sleep(5)
    if fault == "unplug":
        old.unplug()
    else:
        getattr(old, fault)(30)
    await asyncio.sleep(30)
    old.plug_in()
    await asyncio.sleep(60)
    [leader] = [host for host in (old, *others) if host.node.election.is_leader("feed")]
    assert old.node.election.leader("feed").node == leader.name
    return old.name, leader.name, list(named.values())


@promise("election", "deposed")
@pytest.mark.parametrize("fault", ["freeze", "block", "unplug"])
@pytest.mark.parametrize("seed", seeds(2, for_release=100))
def test_a_deposed_leader_is_not_named_again(seed, fault):
    old, successor, named = World(seed).play(lambda world: depose(world, fault, quorum=3))
    assert named == [[old, successor]] * 4


def test_without_a_quorum_the_best_candidate_leads_again():
    old, leader, named = World().play(lambda world: depose(world, "freeze", quorum=None))
    assert [names[-1] for names in named] == [leader] * 4 == [old] * 4
