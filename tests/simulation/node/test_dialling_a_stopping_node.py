"""A node that stops is absent. Nobody takes it for one that refuses its peers."""

import asyncio
from contextlib import suppress

import pytest

from barrel_p2p import GenServer, NotConnected, cast, via
from harness.stories import story


class Slow(GenServer):
    async def handle_cast(self, request):
        await asyncio.sleep(3)


async def dial(host, name):
    with suppress(NotConnected):  # A refusal is a HandshakeError.
        await host.run(host.node.connect, name)


@pytest.mark.slow
@story
async def test_a_stop_at_any_step_of_a_handshake_is_no_refusal(world):
    alice = await world.start("alice")
    for ms in range(0, 30, 2):
        bob = await world.start(f"bob{ms}")
        dialling = asyncio.ensure_future(dial(alice, bob.name))
        await asyncio.sleep(ms / 1000)
        await bob.stop()
        await dialling

    assert not [line.text for line in world.log if "cookie differs" in line.text]


@story
async def test_a_node_that_finishes_its_work_says_that_it_is_stopping(world):
    bob, _ = await world.cluster(2)
    alice = await world.start("alice")
    worker = await bob.run(Slow.start, name=via("pool", "workers"))
    await bob.run(cast, worker, "job")
    stopping = asyncio.ensure_future(bob.stop())
    await asyncio.sleep(1)

    with pytest.raises(NotConnected, match="is stopping"):
        await alice.run(alice.node.connect, bob.name)
    await stopping
