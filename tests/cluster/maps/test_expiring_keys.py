"""Keys expire by the clock of a ``LocalCluster``."""

from barrel_p2p.testing import LocalCluster

DAY_S = 86_400


async def test_advance_expires_keys_and_later_writes_have_their_whole_lifetime():
    async with LocalCluster(2) as cluster:
        copies = [await node.maps.aopen("sessions", ttl_ms=60_000) for node in cluster.nodes]
        for name, seconds in [("ann", 3 * DAY_S), ("bob", 35)]:
            copies[0][name] = 1
            await copies[0].flush()
            await cluster.advance(30)
            assert copies[0] == copies[1] == {name: 1}
            await cluster.advance(seconds)
            assert copies[0] == copies[1] == {}
