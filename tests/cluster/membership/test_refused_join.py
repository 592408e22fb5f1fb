"""A seed can still close a connection after its last message of the handshake. ``join`` must not return then."""

import pytest

from barrel_p2p import NotConnected
from barrel_p2p.overlay.hyparview.wire import PROCESS
from harness.internals import kernel_of

pytestmark = pytest.mark.usefixtures("carrier")


async def test_join_raises_if_the_seed_closes_the_connection(cluster):
    seed, new = await cluster.node("seed"), await cluster.node("new")
    kernel_of(seed).serve(PROCESS, lambda channel, message: seed.disconnect(channel.name))
    with pytest.raises(NotConnected, match="instead of admitting this node"):
        await new.join(seed.name)
