"""A node that stops is absent. Nobody takes it for one that refuses its peers."""

import asyncio
from contextlib import suppress

from barrel_p2p import NotConnected
from harness.stories import story


async def dial(host, name):
    with suppress(NotConnected):  # A refusal is a HandshakeError.
        await host.run(host.node.connect, name)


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
async def test_a_slow_stop_is_no_refusal(world):
    bob, carol = await world.cluster(2)
    alice = await world.start("alice")
    carol.port.slow_ms = 2000
    stopping = asyncio.ensure_future(bob.stop())
    while not stopping.done():
        await dial(alice, bob.name)
        await asyncio.sleep(0.1)

    assert bob.name not in alice.node.nodes()
