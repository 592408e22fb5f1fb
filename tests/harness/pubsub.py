"""Publishers and subscribers on simulated hosts."""

import asyncio

from barrel_p2p import receive, spawn
from barrel_p2p.pubsub.service import PubSubService

SMALL = {"send_high_water": 50_000, "send_hard_limit": 2_000_000}


def listen(host, *topics, **options):
    """Start a subscriber, and return the list of what it gets."""
    got = []

    async def subscriber():
        for topic in topics:
            host.node.pubsub.subscribe(topic)
        while True:
            got.append(await receive())

    host.run(spawn, subscriber, **options)
    return got


def labels(got):
    return [label for label, _ in got]


async def publish(host, numbers, size=100, topics=("prices",), pause_s=0.0):
    for number in numbers:
        await host.node.pubsub.publish(topics[number % len(topics)], (number, bytes(size)))
        if pause_s:
            await asyncio.sleep(pause_s)


def burst(host, numbers, size=100):
    for number in numbers:
        host.node.pubsub.broadcast("prices", (number, bytes(size)))


def dropped(host, what="pubsub"):
    series = host.node.telemetry.metrics()[f"barrel_p2p.{what}.dropped"].series
    return {reason: count for (_, reason), count in series.items()}


def held_bytes(host):
    return host.node._service(PubSubService)._sender.outbox.history.total


def stranger_to(host, hosts):
    return next(other for other in hosts if other is not host and other.name not in host.node.nodes())


def tap(world, word):
    """Return the list of the senders and receivers of messages that contain a word."""
    seen = []
    world.links.tap = lambda sender, receiver, data: seen.append((sender, receiver)) if word in data else None
    return seen
