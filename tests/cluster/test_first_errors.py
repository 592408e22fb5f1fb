"""The errors of a newcomer's first guesses name the way on."""

import asyncio

import pytest

from barrel_p2p import CallError, CallTimeout, Entity, GenServer, Stop, method, via
from barrel_p2p.testing import LocalCluster

pytestmark = pytest.mark.slow


class Till(GenServer):
    @method
    async def fail(self):
        raise ValueError("no such item")

    @method(concurrent=True)
    async def hang(self):
        await asyncio.sleep(0.3)

    @method
    async def close(self):
        raise Stop("closed")


class Cart(Till, Entity):
    kind = "cart"

    async def init(self, key):
        pass

    @method(atomic=True)
    async def fail_atomically(self):
        raise ValueError("no such item")

    @method(atomic=True)
    async def hang_atomically(self):
        await asyncio.sleep(0.3)


async def handle(kind, host, caller, timeout):
    if kind == "entity":
        host.entities.register(Cart)
        await Cart.ref("ann", caller).hang()  # The entity runs before the short timeout begins.
        return Cart.ref("ann", caller, timeout=timeout)
    if kind == "pool":
        await Till.start(name=via("pool", "tills"), node=host)
        await Till.at(via("pool", "tills"), caller, timeout=30).hang()
        return Till.at(via("pool", "tills"), caller, timeout=timeout)
    return Till.at(await Till.start(node=host), caller, timeout=timeout)


@pytest.mark.parametrize(
    ("kind", "name"), [("server", "fail"), ("pool", "fail"), ("entity", "fail"), ("entity", "fail_atomically")]
)
async def test_an_exception_in_a_method_leads_to_refused(kind, name):
    async with LocalCluster(2) as cluster:
        till = await handle(kind, *cluster.nodes, timeout=30)
        with pytest.raises(CallError, match=r"ValueError: no such item.* raise barrel_p2p\.Refused"):
            await getattr(till, name)()


async def test_a_server_that_stops_on_purpose_gets_no_such_advice():
    async with LocalCluster(2) as cluster:
        till = await handle("server", *cluster.nodes, timeout=30)
        with pytest.raises(CallError, match=r"closed$"):
            await till.close()


@pytest.mark.parametrize(
    ("kind", "name"), [("server", "hang"), ("pool", "hang"), ("entity", "hang"), ("entity", "hang_atomically")]
)
async def test_a_timeout_names_its_argument(kind, name):
    async with LocalCluster(2) as cluster:
        till = await handle(kind, *cluster.nodes, timeout=0.1)
        with pytest.raises(CallTimeout, match="timeout="):
            await getattr(till, name)()


async def test_the_timeout_of_a_remote_call_names_its_argument():
    async with LocalCluster(2) as cluster:
        host, caller = cluster.nodes
        host.export(asyncio.sleep, module="clock")
        with pytest.raises(CallTimeout, match="timeout="):
            await caller.rpc(host.name, "clock", "sleep", [0.3], timeout=0.1)
