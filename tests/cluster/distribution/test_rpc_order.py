"""An rpc is a signal of its caller, so it sees what the caller has sent before."""

import os

import pytest

from barrel_p2p import GenServer, call, cast, entity

pytestmark = pytest.mark.slow

LONG = 3_000_000  # bytes; the signals of other processes pass such a message


class Store(GenServer):
    version = None

    async def handle_cast(self, request):
        self.version, _ = request

    async def handle_call(self, request, from_):
        return self.version


@pytest.mark.parametrize("is_entity", [False, True])
async def test_an_rpc_follows_a_long_cast_of_its_caller(cluster, is_entity):
    alice, bob = await cluster.neighbours("alice", "bob")
    if is_entity:
        bob.entities.register("store", Store)
        store = entity("store", 1)
    else:
        store = await Store.start(node=bob)

    async def version():
        return await call(store, "version", 60)

    bob.export(version, module="store")
    async with alice.process():
        await version()
        for number in range(5):
            cast(store, (number, os.urandom(LONG)))
            assert await alice.rpc(bob.name, "store", "version", timeout=60) == number
            await version()
