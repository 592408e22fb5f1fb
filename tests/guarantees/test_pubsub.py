from __future__ import annotations

import asyncio
import os
from functools import partial

import pytest

from guarantees import program
from guarantees.hosts import comes_to_hold, each, together, until
from guarantees.program import hear_topic, publish
from guarantees.promises import promise
from harness.names import STATES, TEXTS

pytestmark = pytest.mark.slow


async def subscribed(*hosts):
    await each(hosts, hear_topic)
    await until(lambda: all(host.heard["subscribed"] for host in hosts))


async def hears(subscriber, publisher, label):
    await publisher.do(publish, [label])
    await until(lambda: label in subscriber.firsts("message"))


@promise("pubsub", "at-most-once", "complete", "order")
@pytest.mark.machines(4)
async def test_messages_arrive_once_and_in_order_while_the_network_loses_packets(site):
    count = 150
    hosts = await site.cluster(4, hear_topic)
    publishing = asyncio.create_task(each(hosts[:2], program.publish_steadily, count, 0.02))
    site.switch.lose(0, to=[3], share=0.02)
    await publishing
    site.heal()
    await until(lambda: all(len(host.heard["message"]) >= 2 * count for host in hosts), 60)
    for host in hosts:
        for publisher in hosts[:2]:
            assert [number for name, number in host.firsts("message") if name == publisher.name] == list(range(count))


@promise("pubsub", "complete", "order")
@pytest.mark.machines(4)
async def test_three_subscribers_get_a_long_stream_although_one_pauses(site):
    """``make pubsub-million`` runs this with a million messages."""
    count = int(os.environ.get("TEST_PUBSUB_MESSAGES", "40000"))
    publisher, *subscribers = await site.cluster(4)
    await each(subscribers, program.count_topic)
    await until(lambda: all(host.heard["subscribed"] for host in subscribers))
    publishing = asyncio.create_task(publisher.do(program.publish_numbers, count, 100))
    await until(lambda: subscribers[0].heard["counted"])
    subscribers[0].freeze()
    await asyncio.sleep(3)
    subscribers[0].thaw()
    await publishing
    await until(lambda: all(host.heard["wrong"] or count in host.firsts("counted") for host in subscribers))
    assert not any(host.heard["wrong"] for host in subscribers)


@promise("pubsub", "bounded-memory", "no-silent-loss")
async def test_a_publisher_whose_subscriber_is_stuck_keeps_its_limit(site):
    limit = 16 << 20
    publisher, subscriber = await site.cluster(2, send_hard_limit=limit)
    await subscribed(subscriber)
    await hears(subscriber, publisher, "first")
    subscriber.freeze()
    peak, dropped = await publisher.do(program.flood_topic, 5_000, 10_000)
    subscriber.thaw()
    assert peak < limit and dropped
    await until(lambda: len(subscriber.heard["message"]) + dropped > 5_000)
    assert any("send_hard_limit" in line[-1] for line in publisher.heard["log"])


@promise("pubsub", "subscription")
async def test_a_subscription_counts_for_later_messages_only(site):
    publisher, subscriber = await site.cluster(2)
    await publisher.do(publish, ["earlier"])
    await asyncio.sleep(0.01)
    await subscribed(subscriber)
    await hears(subscriber, publisher, "later")
    assert subscriber.firsts("message") == ["later"]


@promise("pubsub", "local-subscribers")
async def test_local_subscribers_have_the_message_at_once(site):
    topics = [*TEXTS.values(), b"\xff\x00session"]
    for host in await site.cluster(2):
        topics = [topic * 2 for topic in topics]  # other topics for each node
        got = await host.do(program.publish_to_itself, topics, STATES["history"])
        assert got == [STATES["history"]] * len(topics)


@promise("pubsub", "joining")
@pytest.mark.machines(3)
async def test_three_ways_to_join_before_publishing(site):
    subscriber = await site.start(0)
    await subscribed(subscriber)
    client = await site.client(0, partial(publish, labels=["of a client"]))
    await client.stop()
    script = await site.start(1, contact_nodes=[])
    await script.do(program.join_and_publish, subscriber.name, ["of a script"])
    await script.stop()
    member = await site.start(2)
    await until(lambda: member.do("active_view"))
    await hears(subscriber, member, "of a member")
    await until(lambda: len(subscriber.heard["message"]) == 3)


@promise("pubsub", "joining")
async def test_a_message_from_before_the_join_leaves_after_it(site):
    subscriber = await site.start(0)
    await subscribed(subscriber)
    publisher = await site.start(1, partial(publish, labels=["before the join"]))
    await together([subscriber, publisher])
    await hears(subscriber, publisher, "after the join")
    assert subscriber.firsts("message") == ["before the join", "after the join"]


@promise("pubsub", "at-most-once")
async def test_a_restarted_subscriber_gets_no_message_again(site):
    publisher, subscriber = await site.cluster(2)
    await subscribed(subscriber)
    await hears(subscriber, publisher, "before the restart")
    await subscriber.stop()
    again = await site.start(1, hear_topic)
    await together([publisher, again])
    await hears(again, publisher, "after the restart")
    assert again.firsts("message") == ["after the restart"]


@promise("pubsub", "complete")
async def test_a_node_that_is_not_cut_off_misses_nothing_of_a_burst(site):
    count = 20_000

    def more_than(subscriber, count):
        return len(subscriber.heard["message"]) > count

    publisher, subscriber = await site.cluster(2)
    await subscribed(subscriber)
    await hears(subscriber, publisher, "first")
    await publisher.do(publish, list(range(count)), 2_000)
    while (so_far := len(subscriber.heard["message"])) <= count:
        await comes_to_hold(partial(more_than, subscriber, so_far), 8, f"{so_far - 1} of {count} have arrived")
