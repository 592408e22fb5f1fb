"""A throwaway cluster ends without waiting for its entities or for absent nodes."""

import asyncio

import pytest

from barrel_p2p import Entity, GenServer, method, process_flag, spawn
from barrel_p2p.testing import LocalCluster
from harness.internals import service_behind


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["none", "kill", "partition"])
async def test_the_end_of_a_cluster_neither_waits_nor_hides_the_failure(fault, caplog, monkeypatch):
    monkeypatch.setattr("barrel_p2p.pubsub.sender.MAX_IDLE_POLLS", 10**6)
    hangs = asyncio.Event()

    class Agent(Entity):
        kind = "agent"
        drain_timeout = 3600

        async def init(self, key, state=None):
            await self.save("started")

        @method
        async def hang(self):
            hangs.set()
            await asyncio.Event().wait()

    async def call():
        await asyncio.gather(Agent.ref("ann", timeout=3600).hang(), return_exceptions=True)

    with pytest.raises(LookupError):
        async with LocalCluster(3) as cluster:
            first, *others = cluster.nodes
            first.pubsub.subscribe("news")
            for node in cluster.nodes:
                node.entities.register(Agent)
            spawn(call)
            await hangs.wait()
            if fault == "kill":
                await cluster.kill(first)
            elif fault == "partition":
                cluster.partition(first, others)
            for node in others:
                node.pubsub.broadcast("news", "undelivered")
            raise LookupError
    assert not [text for text in ("taken over", "has moved", "hand-over") if text in caplog.text]


async def test_servers_still_terminate(monkeypatch):
    monkeypatch.setattr("barrel_p2p.testing.local.GRACE_S", 60)  # for a pause of the machine
    reasons = []

    class Server(GenServer):
        async def init(self):
            process_flag("trap_exit", True)

        async def terminate(self, reason):
            reasons.append(reason)

    async with LocalCluster(2) as cluster:
        for node in cluster.nodes:
            await Server.start(node=node)
    assert reasons == ["shutdown"] * 2


@pytest.mark.slow
@pytest.mark.parametrize("step", ["stop", "restart"])
async def test_the_last_host_of_a_healthy_cluster_can_still_save(step, caplog):
    class Cart(Entity):
        kind = "cart"

        async def init(self, key, state=None):
            await self.save("started")

        @method
        async def touch(self):
            pass

        async def handoff(self):
            return "ended"

    async with LocalCluster(3) as cluster:
        for node in cluster.nodes:
            node.entities.register(Cart)
        for key in range(10):
            await Cart.ref(key, timeout=30).touch()
        await getattr(cluster, step)(cluster.nodes[1])
    assert not [text for text in ("taken over", "has moved") if text in caplog.text]


@pytest.mark.slow
async def test_a_node_that_is_killed_before_its_kind_has_joined_leaves_no_timer():
    async with LocalCluster(2) as cluster:
        node = cluster.nodes[1]
        node.entities.register("cart", GenServer)
        service = service_behind(node.entities)
        await cluster.kill(node)
        assert "join" not in service._joins
