"""A dial that has given way to the peer's own connection never replaces that connection."""

import asyncio
from contextlib import suppress

import pytest

from barrel_p2p.net.discovery.lookup import resolved


@pytest.mark.parametrize("turns", range(3))
async def test_a_lookup_ends_with_a_cancellation_that_comes_with_its_answer(turns):
    answer = asyncio.get_running_loop().create_future()

    async def resolve(host):
        return await answer

    async def dial():
        await resolved("shop.example", resolve)
        await asyncio.sleep(1)

    dialling = asyncio.create_task(dial())
    await asyncio.sleep(0.01)
    answer.set_result(["192.0.2.1"])
    for _ in range(turns):
        await asyncio.sleep(0)
    dialling.cancel()
    await asyncio.wait([dialling])
    assert dialling.cancelled()


async def test_a_dial_ends_although_a_hook_swallows_its_cancellation(cluster):
    asked = asyncio.Event()

    async def on_address(name, address):
        asked.set()
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(60)
        await asyncio.sleep(0.2)  # The peer's connection is up by then.
        return address

    alice = await cluster.node("alice", on_address=on_address)
    bob = await cluster.node("bob")
    dialling = asyncio.create_task(alice.connect(bob.name))
    await asked.wait()
    await bob.connect(alice.name)
    await dialling
    before = bob.path_stats(alice.name).peer_address
    await asyncio.sleep(0.6)
    assert bob.path_stats(alice.name).peer_address == before
