"""Peers come and go, and a monitoring system that adds up the increases of all series counts each message once."""

import asyncio

import pytest

from barrel_p2p.node import readings
from barrel_p2p.testing.world import World
from harness.internals import kernel_of
from harness.samples import seeds
from harness.stories import story


def series_by_peer(node):
    metrics = node.statistics().metrics.values()
    return [values for metric in metrics if "peer" in metric.instrument.attributes for values in metric.series]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, first=1, for_release=100))
def test_no_count_is_reported_twice_and_no_client_has_a_series(seed, monkeypatch):
    monkeypatch.setattr(readings, "MAX_PEERS", 2)
    monkeypatch.setattr(readings, "MAX_NAMED", 4)

    async def come_and_go(world):
        shop = await world.start("shop")
        peers = [await world.start(f"pod-{number}") for number in range(5)] + [await world.client() for _ in range(2)]
        channels, last, increase = set(), {}, 0

        def scrape():
            nonlocal last, increase
            series = shop.node.statistics().metrics["barrel_p2p.channel.messages"].series
            for labels, count in series.items():
                assert count >= last.get(labels, 0), "it would count as a restart"
                increase += count - last.get(labels, 0)
            last = series
            assert increase == sum(channel.sent_messages + channel.received_messages for channel in channels)
            assert not [values for values in series_by_peer(shop.node) if values[0].startswith("client")]

        for _ in range(40):
            peer = world.rng.choice(peers)
            if peer.name in shop.node.nodes():
                await shop.run(shop.node.disconnect, peer.name)
            else:
                assert await shop.run(shop.node.ping, peer.name)
                channels.add(kernel_of(shop.node).channels[peer.name])
            await asyncio.sleep(0.05)
            await shop.run(scrape)
        assert increase

    World(seed).play(come_and_go)


@pytest.mark.slow
@story
async def test_the_series_of_a_past_member_end_and_those_of_an_unconnected_one_stay(world, monkeypatch):
    monkeypatch.setattr(readings, "LOST_S", 5)
    shop, stopped, *others = await world.cluster(9)

    async def has_series(peer, after_s):
        await asyncio.sleep(after_s)
        return (peer.name, "sent") in await shop.run(series_by_peer, shop.node)

    assert await shop.run(shop.node.ping, stopped.name)
    await stopped.stop()
    assert await has_series(stopped, after_s=4) and not await has_series(stopped, after_s=2)
    assert not [values for values in await shop.run(series_by_peer, shop.node) if stopped.name in values]

    alive = next(host for host in others if host.name not in shop.node.active_view())
    assert await shop.run(shop.node.ping, alive.name)
    await shop.run(shop.node.disconnect, alive.name)
    assert await has_series(alive, after_s=6)
