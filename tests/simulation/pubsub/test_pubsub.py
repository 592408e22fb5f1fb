"""Publish/subscribe among whole nodes: who gets what, what it costs, and what faults do to it."""

import asyncio
import zlib

import pytest

from barrel_p2p import Atom, NotConnected, receive, spawn
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.pubsub import history, send_window, wire
from barrel_p2p.pubsub.chunks import Packer, unpack
from barrel_p2p.pubsub.messages import MAX_TOPICS, Ack, Addressee, Frame, Interest, key_of
from barrel_p2p.pubsub.topic_set import joined
from barrel_p2p.term.codec import Codec
from harness.internals import kernel_of, service_of
from harness.logs import warnings_of
from harness.pubsub import SMALL, burst, dropped, held_bytes, labels, listen, publish, stranger_to, tap
from harness.stories import story


@pytest.mark.slow
@story
async def test_only_nodes_with_a_subscriber_hear_of_messages_and_they_come_in_batches(world):
    alice, *others = await world.cluster(8, active_size=3)
    await asyncio.sleep(10)
    bob = stranger_to(alice, others)
    got = listen(bob, "prices")
    await asyncio.sleep(1)
    seen = tap(world, b"prices")
    await alice.run(burst, alice, range(1000))
    await world.until(lambda: len(got) == 1000)
    assert labels(got) == list(range(1000))
    assert set(seen) == {(alice.name, bob.name)} and len(seen) < 10

    await bob.restart()
    await asyncio.sleep(5)
    seen.clear()
    await alice.run(burst, alice, range(10))
    await asyncio.sleep(100)
    assert not seen and not dropped(alice) and not held_bytes(alice)


@story
async def test_a_subscription_counts_at_once_and_not_earlier(world):
    alice, bob, _ = await world.cluster(3)
    await alice.run(burst, alice, [0])
    await asyncio.sleep(0.1)
    first = listen(bob, "prices")
    await bob.run(lambda: None)
    await alice.run(burst, alice, range(1, 3000), 2000)  # more than the lasting history, before alice knows of bob
    await asyncio.sleep(0.1)
    world.link(alice, bob).bandwidth = 1e6
    await alice.run(burst, alice, range(3000, 3500), 2000)
    await asyncio.sleep(0.1)
    second = listen(bob, "prices")  # earlier messages are still under way
    await bob.run(lambda: None)
    await alice.run(burst, alice, [3500])
    await world.until(lambda: second)
    assert labels(first) == list(range(1, 3501))
    assert labels(second) == [3500]


@pytest.mark.slow
@story
async def test_the_order_holds_across_topics_while_a_subscriber_adds_topics(world):
    alice, bob = await world.cluster(2)
    world.link(bob, alice).latency_ms = 30
    got = []

    async def subscriber():
        bob.node.pubsub.subscribe("old")
        await asyncio.sleep(1)
        for number in range(50):
            bob.node.pubsub.subscribe(f"new {number}")
            await alice.run(publish, alice, range(4 * number, 4 * number + 4), topics=(f"new {number}", "old"))
            await asyncio.sleep(0.005)
        while len(got) < 200:
            got.append(await receive(timeout=10))

    await bob.run(subscriber)
    assert labels(got) == list(range(200))


@pytest.mark.slow
@story
async def test_a_node_with_very_many_topics_gets_them_all(world):
    alice, bob = await world.cluster(2)
    topics = [f"user {number}" for number in range(MAX_TOPICS + 10)]
    got = listen(bob, *topics)
    await bob.run(lambda: None)
    await alice.run(publish, alice, range(3), topics=(topics[0], "nobody", topics[-1]))
    await asyncio.sleep(1)
    assert labels(got) == [0, 2]


@pytest.mark.slow
@story
async def test_publishers_wait_for_a_stuck_node_and_only_for_its_topics(world):
    alice, bob, carol = await world.cluster(3, **SMALL)
    stuck, other = listen(bob, "prices"), listen(carol, "news")
    await asyncio.sleep(2)

    async def broadcast():
        for number in range(3000, 6000):
            burst(alice, [number], 1000)
            await asyncio.sleep(0)

    for start in (lambda: alice.run(publish, alice, range(3000), 1000), lambda: alice.run(spawn, broadcast)):
        before = len(stuck)
        bob.block(7)  # its path falls silent, but it keeps its lease
        start()
        await asyncio.sleep(1)
        await alice.run(publish, alice, [0], topics=("news",))
        await asyncio.sleep(1)
        assert other.pop() and held_bytes(alice) < 1_000_000
        await world.until(lambda before=before: len(stuck) == before + 3000)
        await asyncio.sleep(40)
    assert labels(stuck) == list(range(6000)) and not dropped(alice)


@pytest.mark.slow
@story
async def test_a_full_mailbox_slows_the_publisher(world):
    alice, bob = await world.cluster(2, **SMALL)
    got = []

    async def slow():
        bob.node.pubsub.subscribe("prices")
        await asyncio.sleep(20)
        while True:
            got.append(await receive())

    await bob.run(spawn, slow, max_mailbox=10)
    await asyncio.sleep(1)
    publishing = alice.run(publish, alice, range(3000), 1000)
    await asyncio.sleep(15)
    assert not publishing.done()
    await world.until(lambda: len(got) == 3000)
    assert labels(got) == list(range(3000))


@story
async def test_a_full_mailbox_holds_up_nobody_after_its_process_has_unsubscribed(world):
    alice, bob = await world.cluster(2, **SMALL)

    async def busy():
        bob.node.pubsub.subscribe("prices")
        await asyncio.sleep(10)
        bob.node.pubsub.unsubscribe("prices")
        await asyncio.sleep(1000)

    await bob.run(spawn, busy, max_mailbox=10)
    got = listen(bob, "prices")
    await asyncio.sleep(1)
    alice.run(publish, alice, range(500), 1000)
    await asyncio.sleep(5)
    assert len(got) < 500
    await world.until(lambda: len(got) == 500)


@pytest.mark.slow
@story
async def test_publishers_that_wait_lose_nothing_if_the_nodes_of_many_topics_are_stuck(world):
    alice, free, *stuck = await world.cluster(7, send_high_water=500_000, send_hard_limit=2_000_000)
    got = [listen(host, host.name) for host in (free, *stuck)]
    await asyncio.sleep(1)
    for host in stuck:
        host.block(7)  # within its lease
        alice.run(publish, alice, range(100), 10_000, (host.name,))
    await asyncio.sleep(1)
    await alice.run(publish, alice, range(100), 10_000, (free.name,))
    assert not any(got[1:]) and held_bytes(alice) < 2_000_000
    await asyncio.sleep(20)
    assert not dropped(alice) and all(labels(one) == list(range(100)) for one in got)


@pytest.mark.slow
@story
async def test_a_publisher_that_never_waits_keeps_its_limit_and_counts_what_it_drops(world):
    alice, bob, carol = await world.cluster(3, **SMALL)
    stuck, healthy = listen(bob, "prices"), listen(carol, "prices")
    await asyncio.sleep(2)
    bob.block(8)
    for start in range(0, 6000, 100):
        await alice.run(burst, alice, range(start, start + 100), 1000)
        await asyncio.sleep(0.05)
        assert held_bytes(alice) < SMALL["send_hard_limit"]
    await asyncio.sleep(20)
    assert labels(healthy) == list(range(6000))
    assert labels(stuck) == sorted(set(labels(stuck))) and labels(stuck)[-1] == 5999
    assert dropped(alice) == {"overflow": 6000 - len(stuck)}
    (line,) = warnings_of(world, "miss")
    assert bob.name in line.text and "send_hard_limit" in line.text


@pytest.mark.slow
@story
async def test_a_dead_node_releases_its_publishers_and_its_next_run_gets_nothing_old(world):
    alice, bob, _ = await world.cluster(3, **SMALL)
    listen(bob, "prices")
    await asyncio.sleep(2)
    for die in (bob.kill, bob.power_off):
        die()
        await asyncio.wait_for(alice.run(publish, alice, range(500), 1000), 90)
        await asyncio.sleep(0.1)
        await bob.start()
        got = listen(bob, "prices")
        await world.until(lambda: bob.node.active_view())
        await alice.run(burst, alice, [500])
        await asyncio.sleep(70)
        assert labels(got) == [500]
    assert dropped(alice)["absent"] >= 1000 and not held_bytes(alice)


@pytest.mark.slow
@pytest.mark.parametrize(("end", "away_s"), [("kill", 1), ("kill", 30), ("power_off", 1), ("power_off", 45)])
@story
async def test_a_loss_is_reported_when_its_node_returns_and_not_a_minute_later(world, end, away_s):
    alice, bob, _ = await world.cluster(3)
    listen(bob, "prices")
    await asyncio.sleep(2)
    getattr(bob, end)()
    await alice.run(burst, alice, range(5))
    await asyncio.sleep(away_s)
    await bob.start()
    got = listen(bob, "prices")
    await world.until(lambda: dropped(alice), within=12)
    await world.until(lambda: bob.node.ready)
    await alice.run(publish, alice, range(5, 45), pause_s=2)
    assert labels(got) == list(range(5, 45))
    assert dropped(alice) == {"absent": 5}
    [warning] = warnings_of(world, "miss messages")
    assert "it has restarted" in str(warning)


@pytest.mark.slow
@story
async def test_a_short_partition_loses_nothing_and_a_long_one_is_counted(world):
    alice, bob, carol = await world.cluster(3, net_ticktime_ms=4000)
    got = listen(bob, "prices")
    await asyncio.sleep(2)
    world.partition([bob], [alice, carol])
    await alice.run(publish, alice, range(15), pause_s=1)
    world.heal()
    await world.until(lambda: len(got) == 15)
    assert not dropped(alice)

    world.partition([bob], [alice, carol])
    await alice.run(publish, alice, range(15, 135), pause_s=1)
    world.heal()
    await world.until(lambda: labels(got)[-1] == 134)
    assert labels(got) == sorted(set(labels(got)))
    assert dropped(alice)["absent"] > 0 and warnings_of(world, "miss")


@pytest.mark.slow
@story
async def test_a_subscriber_learns_that_a_publisher_heard_of_it_too_late(world):
    alice, bob = await world.cluster(2)
    world.link(bob, alice).latency_ms = 1000 * (history.RECENT_TICKS + 2) * history.TICK_S
    got = listen(bob, "prices")
    await bob.run(lambda: None)
    await alice.run(burst, alice, range(3000), 2000)
    await world.until(lambda: got and labels(got)[-1] == 2999)
    assert len(got) < 3000 and dropped(bob) == {"late": 1} and warnings_of(world, "miss")


@pytest.mark.slow
@story
async def test_nodes_that_cannot_connect_use_the_tree(world):
    alice, *others = await world.cluster(8, active_size=3)
    await asyncio.sleep(10)
    bob = stranger_to(alice, others)
    world.cut(alice, bob)
    got = listen(bob, "prices")
    await asyncio.sleep(1)
    await alice.run(publish, alice, range(3000), 1000)
    await world.until(lambda: len(got) == 3000)
    assert labels(got) == list(range(3000))


@pytest.mark.slow
@story
async def test_idle_connections_close_and_lose_nothing(world):
    alice, *others = await world.cluster(8, active_size=3, dist_gc_sweep_period_ms=1000, dist_gc_min_age_ms=3000)
    await asyncio.sleep(10)
    bob = stranger_to(alice, others)
    got = listen(bob, "prices")
    for host in (alice, bob):  # a node that chooses a new neighbour may choose the other one
        service_of(host.node, Overlay)._timers.cancel("shuffle")
    closed = 0
    for number in range(12):
        await alice.run(burst, alice, [number])
        await asyncio.sleep(3 + number / 4)
        closed += bob.name not in alice.node.nodes()
    assert closed and labels(got) == list(range(12))


@pytest.mark.slow
@story
async def test_a_client_publishes_and_stops_at_once(world):
    hosts = await world.cluster(8, active_size=3)
    heard = [listen(host, "prices") for host in hosts]
    await asyncio.sleep(2)
    client = await world.client(contact_nodes=(hosts[0].name,))
    got = listen(client, "news")
    await client.run(lambda: None)
    await hosts[-1].run(publish, hosts[-1], [7], topics=("news",))
    await world.until(lambda: got)
    await client.run(burst, client, range(2000), 1000)
    await client.stop()
    await asyncio.sleep(0.1)
    assert all(labels(got) == list(range(2000)) for got in heard)


@story
async def test_a_node_that_has_left_gets_nothing_until_it_joins_again(world):
    alice = await world.start("alice")
    bob = await world.start("bob")
    got = listen(bob, "prices")
    await bob.run(bob.node.connect, alice.name)
    await alice.run(burst, alice, [0])
    await asyncio.sleep(2)
    await bob.run(bob.node.join, alice.name)
    await alice.run(burst, alice, [1])
    await world.until(lambda: got)
    await bob.run(bob.node.leave)
    await asyncio.sleep(0.1)
    await alice.run(burst, alice, [2])
    await asyncio.sleep(40)
    await bob.run(bob.node.join, alice.name)
    await alice.run(burst, alice, [3])
    await asyncio.sleep(1)
    assert labels(got) == [1, 3]


@pytest.mark.slow
@story
async def test_a_message_that_is_too_large_for_one_node_holds_back_no_other(world):
    alice, *others = await world.cluster(8, active_size=3)
    await asyncio.sleep(10)
    bob = stranger_to(alice, others)
    await bob.restart(max_message=100_000)
    got = listen(bob, "prices")
    await asyncio.sleep(10)
    await alice.run(alice.node.disconnect, bob.name)

    def both():
        burst(alice, [0], 5 << 20)
        burst(alice, [1])

    await alice.run(both)
    await world.until(lambda: got)
    assert labels(got) == [1] and dropped(alice) == {"too_large": 1}


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_many_subscribers_need_no_further_connections(world):
    hosts = await world.cluster(send_window.MAX_DIRECT + 8)
    heard = [listen(host, "prices") for host in hosts]
    await asyncio.sleep(10)
    alice, victim = hosts[-1], hosts[3]
    before = set(alice.node.nodes())
    overlay = tap(world, b"hyparview")
    note_overlay = world.links.tap
    seen = tap(world, b"prices")
    note_prices = world.links.tap
    world.links.tap = lambda *packet: (note_overlay(*packet), note_prices(*packet))
    await alice.run(publish, alice, range(300), 10_000)
    await world.until(lambda: all(len(got) == 300 for got in heard))
    assert len(seen) < 300 * len(hosts), "a broadcast serves many subscribers, with many messages"
    # The overlay looks for neighbours and shuffles at any time, and needs connections for that.
    of_the_overlay = {node for pair in overlay if alice.name in pair for node in pair}
    assert set(alice.node.nodes()) <= before | of_the_overlay

    publishing = alice.run(publish, alice, range(300, 340), pause_s=0.05)
    await asyncio.sleep(1)
    victim.kill()
    await publishing
    await world.until(lambda: all(len(got) == 340 for got in heard if got is not heard[3]))
    assert all(labels(got) == list(range(len(got))) for got in heard)
    assert len(alice.node.nodes()) < len(hosts) // 2, "only the overlay dials, to replace its loss"


@pytest.mark.slow
@story
async def test_random_faults_lose_nothing_and_repeat_nothing(world):
    hosts = await world.cluster(6, active_size=3, net_ticktime_ms=4000)
    topics = ("prices", "news", "news", "orders")
    wanted = [world.rng.sample(sorted(set(topics)), 2) for _ in hosts]
    heard = [listen(host, *mine) for host, mine in zip(hosts, wanted, strict=True)]
    await asyncio.sleep(0.01)
    ranges = {host: range(1000 * at, 1000 * at + 300) for at, host in enumerate(hosts[:2])}
    publishing = [host.run(publish, host, numbers, 500, topics, 0.1) for host, numbers in ranges.items()]
    while not all(one.done() for one in publishing):
        one, other = world.rng.sample(hosts, 2)
        seconds = world.rng.uniform(0.1, 6)
        match world.rng.randrange(5):
            case 0:
                await one.run(one.node.disconnect, other.name)
            case 1:
                world.cut(one, other, one_way=world.rng.random() < 0.5)
            case 2:
                world.partition([one], [host for host in hosts if host is not one])
            case 3:
                one.freeze(seconds)
            case 4:
                one.jump_clock(world.rng.uniform(-20, 20))
        await asyncio.sleep(seconds)
        world.heal()
    await asyncio.sleep(30)
    for got, mine in zip(heard, wanted, strict=True):
        for numbers in ranges.values():
            expected = [number for number in numbers if topics[number % len(topics)] in mine]
            assert [number for number in labels(got) if number in numbers] == expected


JUNK = (None, -1, 0, 1 << 70, 1e308, b"", b"\x83", bytes(8), "text", Atom("all"), True, [], [1], (), (1, 2), {1: 2})


def spoiled(term, rng):
    """The term with one part replaced, or with one byte changed."""
    if isinstance(term, tuple | list) and term and rng.random() < 0.9:
        at = rng.randrange(len(term))
        return type(term)([*term[:at], spoiled(term[at], rng), *term[at + 1 :]])
    if isinstance(term, bytes) and term and rng.random() < 0.7:
        at = rng.randrange(len(term))
        return term[:at] + rng.randbytes(1) + term[at + 1 :]
    return rng.choice(JUNK)


def chunks_of(*bodies):
    packer = Packer(Codec())
    for body in bodies:
        packer.add(b"prices", body, 1e9)
    return packer.take()


@pytest.mark.slow
@story
async def test_malformed_messages_harm_no_other_publisher(world):
    alice, bob, carol = await world.cluster(3)
    got = listen(bob, "prices", "news")
    await bob.run(burst, bob, [0])
    theirs, ours = ((host.node.name, kernel_of(host.node).creation) for host in (carol, bob))

    def send_junk():
        for number in range(1500):
            (chunk,) = chunks_of(Codec().encode({"apple": [3, 2.5]}), b"\x83a\x01")
            chunks = [type(chunk)(2 * number, chunk.topic, chunk.times, chunk.data)]
            valid = (
                wire.of_frame(Frame(theirs, 5.0, 7, [Addressee(ours, 0, 0, 1, 1.0)], chunks)),
                wire.of_interests(
                    [Interest(world.rng.choice((theirs, ours)), number, 1.0, joined([key_of(b"prices")]))]
                ),
                wire.of_acks([Ack(ours, theirs, 0, 1, True)]),
            )
            kernel_of(carol.node).send(ours[0], wire.NAME, spoiled(valid[number % 3], world.rng))

    await carol.run(send_junk)
    await asyncio.sleep(1)
    got.clear()
    await alice.run(publish, alice, range(3), topics=("news",))
    await world.until(lambda: len(got) == 3)


def test_an_unreadable_or_compressed_message_costs_only_itself():
    codec = Codec()
    inner = codec.encode(bytes(1000))[1:]
    compressed = b"\x83P" + len(inner).to_bytes(4) + zlib.compress(inner)
    assert codec.decode(compressed) == bytes(1000)
    (chunk,) = chunks_of(codec.encode("first"), compressed, b"", b"\x83\xff", codec.encode("last"))
    assert unpack(chunk, codec)[1] == ["first", "last"]


# --- node.gossip ------------------------------------------------------------------------------------------------------


async def hear_gossip(host):
    got = []

    async def subscriber():
        host.node.gossip.subscribe("prices")
        while True:
            got.append((await receive())[1][1][0])

    await host.run(spawn, subscriber)
    return got


def gossip(host, numbers, size):
    for number in numbers:
        host.node.gossip.broadcast("prices", (number, bytes(size)))


@pytest.mark.slow
@story
async def test_a_burst_of_gossip_that_exceeds_the_cache_arrives(world):
    alice, bob = await world.cluster(2)
    got = await hear_gossip(bob)
    await alice.run(gossip, alice, range(400), 100_000)
    await world.until(lambda: len(got) == 400)
    assert not dropped(alice, "plumtree")


@pytest.mark.slow
@story
async def test_gossip_slows_its_sender_and_a_loss_is_reported(world):
    alice, bob = await world.cluster(2, **SMALL)
    got = await hear_gossip(bob)
    world.link(alice, bob).bandwidth = 10e6

    async def patient():
        for number in range(100):
            gossip(alice, [number], 100_000)
            await asyncio.sleep(0)

    await alice.run(spawn, patient)
    await world.until(lambda: len(got) == 100)
    assert not dropped(alice, "plumtree")

    await alice.run(gossip, alice, range(100, 500), 100_000)
    await asyncio.sleep(10)
    assert len(got) < 500 and dropped(alice, "plumtree")["overflow"] >= 500 - len(got) and warnings_of(world, "miss")


@story
async def test_a_client_in_no_cluster_publishes_only_to_its_own_subscribers(world):
    script = await world.client()
    with pytest.raises(NotConnected, match="join"):
        await script.run(publish, script, range(3))
    got = listen(script, "prices")
    await asyncio.sleep(1)
    await script.run(publish, script, range(3))
    await world.until(lambda: len(got) == 3)
