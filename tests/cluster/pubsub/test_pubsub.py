"""Publish/subscribe over real channels: order, nodes that are no neighbours, bad input, a Phoenix.PubSub of Python."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import pytest

from barrel_p2p import Atom, EncodeError, NotInProcess, receive, send, spawn
from barrel_p2p.process.current import current_process
from barrel_p2p.pubsub import wire
from harness.cluster import Cluster
from harness.names import LABELS, STATES, nth
from harness.process.processes import nothing_more
from harness.waiting import until


@pytest.mark.smoke("pubsub")
@pytest.mark.usefixtures("carrier")
async def test_messages_reach_subscribers_on_all_nodes_in_order(cluster: Cluster) -> None:
    alice, bob, carol = await cluster.neighbours("alice", "bob", "carol")
    carol.pubsub.subscribe("prices")
    carol.pubsub.subscribe(b"prices")  # no further effect
    for number in range(50):
        alice.pubsub.broadcast("prices", ("apple", number))
        bob.pubsub.broadcast("prices", ("pear", number))
        bob.pubsub.broadcast("other", number)
    got = [await receive(timeout=5) for _ in range(100)]
    assert [number for fruit, number in got if fruit == "apple"] == list(range(50))
    assert [number for fruit, number in got if fruit == "pear"] == list(range(50))
    carol.pubsub.broadcast("prices", "here")
    assert await receive(timeout=0) == "here"
    carol.pubsub.unsubscribe("prices")
    alice.pubsub.broadcast("prices", "nobody hears it")
    await nothing_more(0.1)


async def test_the_event_loop_publishes_what_a_thread_broadcasts(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    for topics in (alice.pubsub, alice.pubsub.phoenix("Shop.PubSub")):
        topics.subscribe("prices")
        thread = threading.Thread(target=topics.broadcast, args=("prices", "of a view"))
        thread.start()
        thread.join()  # the event loop is blocked meanwhile
        assert not current_process().mailbox
        assert await receive(timeout=20) == "of a view"
        topics.unsubscribe("prices")

    # Another topic, because a subscriber on another node can get a message of the millisecond before it subscribed.
    bob.pubsub.subscribe("counts")
    await asyncio.to_thread(lambda: [alice.pubsub.broadcast("counts", each) for each in (object(), *range(500))])
    assert [await receive(timeout=20) for _ in range(500)] == list(range(500))
    with pytest.raises(NotInProcess):
        await asyncio.to_thread(asyncio.run, alice.pubsub.publish("prices", 1))
    with pytest.raises(NotInProcess):
        await asyncio.to_thread(alice.reminders.every, "tick", print, seconds=1)


async def test_each_topic_has_its_own_messages(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    topics = list(LABELS.values())
    for number, topic in enumerate(topics):
        bob.pubsub.subscribe(topic)
        for each in topics:
            alice.pubsub.broadcast(each, (each, nth(number, STATES)))
        assert await receive(timeout=20) == (topic, nth(number, STATES))
        bob.pubsub.subscribe("end")
        alice.pubsub.broadcast("end", "no more")
        assert await receive(timeout=20) == "no more"
        bob.pubsub.unsubscribe(topic)


async def test_bad_input_harms_nobody(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    bob.pubsub.subscribe("prices")
    for junk in (
        None,
        (b"x" * 8, 1),
        (b"x" * 100_000, 0, b"prices", 1),
        (b"x" * 8, -1, b"prices", 1),
        (7, 0, 1, 2),
    ):
        alice.gossip.broadcast(wire.NAME, junk)
    with pytest.raises(EncodeError, match=r"^at \['apple'\]: object has no"):
        alice.pubsub.broadcast("prices", {"apple": object()})
    with pytest.raises(TypeError, match="a topic is a str or bytes"):
        alice.pubsub.broadcast(7, "x")  # type: ignore[arg-type]
    alice.pubsub.broadcast("prices", 3)
    assert await receive(timeout=5) == 3


async def test_a_dead_subscriber_leaves_nothing_behind(cluster: Cluster) -> None:
    alice = await cluster.node("alice")

    async def listen() -> None:
        alice.pubsub.subscribe(LABELS["path"])
        alice.pubsub.subscribe(LABELS["uuid"])
        await receive(match=lambda message: message == "end")

    pid = spawn(listen)
    await until(lambda: len(alice.pubsub._subscribers.topics) == 2)
    send(pid, "end")
    await until(lambda: not alice.pubsub._subscribers.topics and not alice.pubsub._subscribers._subscribers)


async def test_python_nodes_share_a_phoenix_pubsub(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    theirs, ours = alice.pubsub.phoenix("Shop.PubSub"), bob.pubsub.phoenix("Shop.PubSub")
    assert bob.pubsub.phoenix("Shop.PubSub") is ours
    ours.subscribe("orders")
    group: Any = Atom("Elixir.Shop.PubSub.Adapter")
    await until(lambda: len(alice.groups.members(group, scope="Elixir.Phoenix.PubSub")) == 2)
    theirs.broadcast("orders", (Atom("paid"), 17))
    assert await receive(timeout=5) == ("paid", 17)
    theirs.push("orders", "sold", {"tea": 2})
    match await receive(timeout=5):
        case {"topic": b"orders", "event": b"sold", "payload": {"tea": 2}}:
            pass
        case other:
            raise AssertionError(other)
