"""A hang and a broken path on real machines. ``tests/simulation/membership/test_sick_node.py`` has all features."""

from __future__ import annotations

import asyncio

import pytest

from guarantees import program
from guarantees.hosts import until
from guarantees.promises import promise

pytestmark = [pytest.mark.slow, pytest.mark.machines(3)]

COUNT = 20_000  # of 500 bytes: many windows


async def subscribe(publisher, *hosts):
    """A node that hangs at once may not have told anybody of its subscription."""
    for host in hosts:
        await host.do(program.count_topic)
    await until(lambda: all(host.heard["subscribed"] for host in hosts))
    await until(lambda: publisher.do(program.knows_subscribers, [host.name for host in hosts]))


@promise("membership", "dead")
async def test_a_subscriber_at_a_breakpoint_stops_no_feature(site):
    publisher, healthy, hung = await site.cluster(3)
    await subscribe(publisher, healthy, hung)
    await hung.do(program.hang_soon)
    await asyncio.gather(publisher.do(program.publish_numbers, COUNT, 500), publisher.do(program.ask_the_cluster))
    await until(lambda: COUNT in healthy.firsts("counted"))
    assert hung.name in await publisher.do("nodes")
    assert hung.name not in await publisher.do("members")


@promise("membership", "silent")
async def test_features_go_around_a_broken_path(site):
    publisher, subscriber, _ = await site.cluster(3)
    await subscribe(publisher, subscriber)
    site.split([publisher], [subscriber])
    await asyncio.gather(publisher.do(program.publish_numbers, COUNT, 500), publisher.do(program.ask_the_cluster))
    await until(lambda: COUNT in subscriber.firsts("counted"))
    assert subscriber.name in await publisher.do("nodes"), "nobody has waited for the end of the connection"
    assert subscriber.name in await publisher.do("members")


@promise("membership", "busy", "recovery")
async def test_a_member_that_was_busy_misses_nothing_and_takes_its_place_back(site):
    publisher, busy = await site.cluster(2)
    await subscribe(publisher, busy)
    await busy.do(program.hang_soon, 4)
    await asyncio.gather(publisher.do(program.publish_numbers, COUNT, 500), publisher.do(program.ask_the_cluster))
    await until(lambda: COUNT in busy.firsts("counted") or busy.heard["wrong"])
    assert not busy.heard["wrong"]
    assert await publisher.do("active_view") == [busy.name]
    assert await busy.do("global_.whereis_name", "scheduler") is not None


@promise("membership", "leaves")
async def test_a_client_takes_no_place_and_outlives_its_contact(site):
    publisher, contact = await site.cluster(2)
    client = await site.client(1)
    await subscribe(publisher, client)
    assert await contact.do("active_view") == [publisher.name]
    await contact.do(program.hang_soon)
    await publisher.do(program.ask_the_cluster)  # until the contact is dead
    await publisher.do(program.publish_numbers, COUNT, 500)
    await until(lambda: COUNT in client.firsts("counted"))
    assert publisher.name in await client.do("members")
