"""A new ``LocalCluster`` skips the waits that only guard against an unknown past. Any other node still waits."""

import asyncio

import pytest

from barrel_p2p import Entity, method
from barrel_p2p.storage.embedded.roster.machine import RosterMachine
from barrel_p2p.testing import LocalCluster

HOUR_MS = 3_600_000  # A test that waited for such a lease would time out.


async def gets_lock(node, quorum):
    try:
        async with asyncio.timeout(0.3), node.election.lock("x", quorum=quorum):
            return True
    except TimeoutError:
        return False


@pytest.mark.slow
async def test_the_first_nodes_take_turns_at_a_lock_without_waiting_for_a_lease():
    holders = []

    async def take_turns(node):
        async with node.process():
            for _ in range(3):
                async with node.election.lock("x", quorum=2):
                    holders.append(node)
                    await asyncio.sleep(0.01)
                    assert holders.pop() is node and not holders

    async with LocalCluster(3, lease_ms=HOUR_MS) as cluster:
        await asyncio.gather(*map(take_turns, cluster.nodes))


@pytest.mark.slow
@pytest.mark.parametrize("change", ["restart", "replace", "another cluster"])
async def test_a_node_that_may_follow_an_earlier_voter_waits_for_a_lease(change, tmp_path):
    async with LocalCluster(1, directory=tmp_path, lease_ms=HOUR_MS) as cluster:
        [node] = cluster.nodes
        async with node.election.lock("x", quorum=1):
            pass
        await cluster.kill(node)
        if change != "another cluster":
            node = await (cluster.restart(node) if change == "restart" else cluster.add("new"))
            async with node.process():
                assert not await gets_lock(node, 1)
    async with LocalCluster(1, directory=tmp_path, lease_ms=HOUR_MS) as cluster:
        assert not await gets_lock(cluster.nodes[0], 1)


@pytest.mark.slow
async def test_a_save_and_the_end_of_the_cluster_wait_for_no_timer_of_production(monkeypatch):
    monkeypatch.setattr("barrel_p2p.entities.hosts.discovery.SETTLE_S", 3600)
    monkeypatch.setattr("barrel_p2p.testing.local.SETTLE_S", 3600)
    monkeypatch.setattr("barrel_p2p.storage.embedded.bootstrap.REPEAT_S", 3600)
    turns = []
    turn = RosterMachine._turn

    def noted_turn(machine, roster, wish, voters):
        passed = turn(machine, roster, wish, voters)
        if wish.next is not None and len(wish.next.members) < len(roster.present.members):
            turns.append(passed)
        return passed

    monkeypatch.setattr(RosterMachine, "_turn", noted_turn)

    class Cart(Entity):
        kind = "cart"

        async def init(self, key, state=None):
            pass

        @method
        async def fill(self):
            await self.save("tea")

    async with LocalCluster(3) as cluster:
        for node in cluster.nodes:
            node.entities.register(Cart)
        await Cart.ref("ann", timeout=30).fill()
        await asyncio.gather(*(node.wait_ready() for node in cluster.nodes))
    assert min(turns) == 0
