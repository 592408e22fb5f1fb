"""Peers come and go, and a monitoring system that adds up the increases of all series counts each message once."""

import asyncio

import pytest

from barrel_p2p.node import readings
from barrel_p2p.testing.world import World
from harness.internals import kernel_of
from harness.samples import seeds


def series_by_peer(node):
    metrics = node.statistics().metrics.values()
    return [values for metric in metrics if "peer" in metric.instrument.attributes for values in metric.series]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, first=1, for_release=100))
def test_no_count_is_reported_twice_and_no_client_has_a_series(seed, monkeypatch):
    monkeypatch.setattr(readings, "MAX_PEERS", 2)
    monkeypatch.setattr(readings, "MAX_NAMED", 4)

    async def story(world):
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

    World(seed).play(story)
