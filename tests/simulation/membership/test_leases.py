"""News of nodes spreads within a fraction of a tick, and without a broadcast. All times are simulated."""

import asyncio

import pytest

from barrel_p2p.membership.lease_table import NodeDead
from barrel_p2p.membership.peer import OnLease
from barrel_p2p.membership.service import Membership
from barrel_p2p.testing.scenario import Network
from barrel_p2p.testing.world import World
from harness.crashes import running
from harness.internals import kernel_of, service_of
from harness.stories import story

NODES = 14
OPTIONS = {"active_size": 4, "net_ticktime_ms": 3000}  # some nodes are three hops apart, and dead links end soon
SOON = 0.5  # seconds for a few hops of up to 55 ms; a tick takes one


class Cluster:
    """Nodes on different hosts, which all join through the first one at once."""

    def __init__(self, world):
        self.world = world
        self.changes = []
        self.broadcasts = 0

    async def start(self):
        self.world.links.tap = self._count
        self.hosts = [await self.add(f"n{number}") for number in range(NODES)]
        await asyncio.gather(*(host.run(host.node.join, self.hosts[0].name) for host in self.hosts[1:]))
        await asyncio.sleep(3)

    async def add(self, name):
        return await self.world.start(
            name, lambda node: membership(node).watch(OnLease(self.changes.append)), **OPTIONS
        )

    def _count(self, sender, receiver, data):
        self.broadcasts += b"gossip" in data

    def deaths(self):
        """How often a node took another one for dead."""
        return sum(isinstance(change, NodeDead) for change in self.changes)

    def counts(self):
        return {len(host.node.members()) for host in running(self.world)}

    def agree(self):
        return self.counts() == {len(running(self.world))}

    async def seconds_until(self, condition):
        began = self.world.now
        await self.world.until(condition, within=60)
        return self.world.now - began


def membership(node):
    return service_of(node, Membership)


def play(story):
    """Make a test of ``async def story(cluster, *hosts)``."""

    async def whole(world):
        cluster = Cluster(world)
        await cluster.start()
        await story(cluster, *cluster.hosts)

    def test():
        World(network=Network()).play(whole)

    return test


@pytest.mark.slow
@play
async def test_a_cluster_forms_without_a_broadcast_and_all_hear_of_a_new_node_soon(cluster, *hosts):
    assert cluster.agree()
    assert (cluster.broadcasts, cluster.deaths()) == (0, 0)
    new = await cluster.add("new")
    await new.run(new.node.connect, hosts[3].name)
    new.run(new.node.join, hosts[3].name)
    assert await cluster.seconds_until(cluster.agree) < SOON


@pytest.mark.slow
@play
async def test_all_hear_of_a_restart_soon(cluster, seed, host, *_):
    for away in (3, 12):  # within its lease, and after it
        host.power_off()
        await asyncio.sleep(away)
        await host.start()
        await host.run(host.node.connect, seed.name)
        await asyncio.gather(host.run(host.node.join, seed.name), asyncio.sleep(SOON + 0.3))  # and for the join
        creations = {membership(other.node).table[host.name].creation for other in cluster.hosts}
        assert creations == {kernel_of(host.node).creation}


@pytest.mark.slow
@play
async def test_one_link_heals_a_partition_soon(cluster, *hosts):
    cluster.world.partition(hosts[::2], hosts[1::2])
    await asyncio.sleep(30)
    assert cluster.counts() == {NODES // 2}
    cluster.world.heal()
    hosts[0].run(hosts[0].node.join, hosts[1].name)
    await cluster.seconds_until(lambda: max(cluster.counts()) > NODES // 2)
    assert await cluster.seconds_until(cluster.agree) < SOON


@pytest.mark.slow
@play
async def test_distant_nodes_count_the_same_lease_as_neighbours(cluster, *hosts):
    """If each hop cost a whole tick, nothing would be left at the far end of a large cluster."""
    await asyncio.sleep(2)
    hosts[5].power_off()  # at most two seconds after its last heartbeat
    assert await cluster.seconds_until(cluster.deaths) >= 8
    assert await cluster.seconds_until(cluster.agree) < 1 + SOON


@pytest.mark.parametrize("runs", [0.05, 3])
def test_a_node_that_pauses_again_and_again_still_notices_a_death(runs):
    """It is patient after each pause. It must not be patient with one node for ever."""

    async def story(world):
        _, worker, victim = await world.cluster(3)
        heard = []
        membership(worker.node).watch(OnLease(heard.append))
        victim.power_off()
        for _ in range(12):
            worker.block(6)
            await asyncio.sleep(6 + runs)
        assert heard == [NodeDead(victim.name)]

    World(network=Network()).play(story)


@story
async def test_a_new_node_never_shows_what_a_dead_node_has_left(world):
    def offer(node):
        node.registry.register("db")
        node.groups.join("workers")
        node.election.lead("feed", quorum=None)

    def shown(host):
        return [host.node.registry.lookup("db"), host.node.groups.members("workers"), host.node.election.leader("feed")]

    seed = await world.start("seed")
    victim = await world.start("victim", offer, contact_nodes=[seed.name])
    await world.until(lambda: victim.node.election.is_leader("feed") and all(shown(seed)))
    victim.power_off()
    await world.until(lambda: not any(shown(seed)))
    new = await world.start("new", contact_nodes=[seed.name])
    for _ in range(100):
        await asyncio.sleep(0.05)
        assert not any(shown(new))
    await victim.start()
    await world.until(lambda: all(shown(new)), within=5)
