"""A subscriber that blocks its event loop loses nothing, and costs the other nodes nothing."""

import asyncio
from collections import Counter
from itertools import pairwise

import pytest

from harness.pubsub import SMALL, dropped, held_bytes, labels, listen, publish, tap
from harness.stories import story


@pytest.mark.slow
@story
async def test_a_connected_subscriber_loses_nothing_by_age(world):
    alice, bob, carol = await world.cluster(3)
    got = listen(bob, "prices")
    await asyncio.sleep(2)
    bob.block(400)
    await alice.run(publish, alice, range(10), pause_s=10)
    await carol.run(publish, carol, range(10, 20), pause_s=10)  # It begins to publish after the lease.
    await world.until(lambda: len(got) == 20, 220)
    assert not dropped(alice) and not dropped(carol)


@pytest.mark.slow
@story
async def test_it_may_lag_by_64_mib_and_loses_the_oldest_beyond(world):
    alice, bob = await world.cluster(2)
    got = listen(bob, "prices")
    await asyncio.sleep(2)
    bob.block(100)
    await world.until(lambda: bob.name not in alice.node.members())
    await asyncio.wait_for(alice.run(publish, alice, range(70), 1 << 20), 1)
    await world.until(lambda: got and labels(got)[-1] == 69)
    assert labels(got) == list(range(6, 70))
    assert dropped(alice) == {"absent": 6}
    await world.until(lambda: not held_bytes(alice))


@pytest.mark.slow
@story
async def test_a_backlog_stalls_no_other_subscriber(world):
    alice, bob = await world.cluster(2, **SMALL)
    got = listen(bob, "prices")
    await asyncio.sleep(2)
    world.link(alice, bob).bandwidth = 50_000
    bob.block(45)
    await asyncio.sleep(15)
    times = []
    for number in range(60):
        await alice.run(publish, alice, [number], 12_000, pause_s=1)
        times.append(world.now)
    assert max(later - earlier for earlier, later in pairwise(times)) < 4
    assert labels(got) == list(range(60))


@story
async def test_a_publisher_that_stops_reports_what_a_hung_subscriber_misses(world):
    alice, bob = await world.cluster(2)
    listen(bob, "prices")
    await asyncio.sleep(2)
    bob.block(100)
    await alice.run(publish, alice, range(20), pause_s=1)
    await alice.stop()
    assert dropped(alice) == {"stopped": 20}


@story
async def test_data_goes_around_a_silent_path_only_if_the_reader_answers_there(world):
    alice, bob, carol = await world.cluster(3)
    got = listen(bob, "prices")
    await asyncio.sleep(2)
    seen = tap(world, bytes(100))
    bob.block(7)
    await alice.run(publish, alice, range(10), pause_s=1)
    assert set(seen) == {(alice.name, bob.name)}
    world.cut(alice, bob)
    await alice.run(publish, alice, range(10, 20), pause_s=1)
    assert (carol.name, bob.name) in seen
    assert labels(got) == list(range(20))


@pytest.mark.slow
@story
async def test_a_client_gets_only_its_own_part_of_a_frame(world):
    members = tuple(host.name for host in await world.cluster(3))
    alice, bystander, *readers = [await world.client(contact_nodes=members) for _ in range(22)]
    got = [listen(reader, "prices") for reader in readers]
    await asyncio.sleep(5)
    largest = Counter()

    def measure(sender, receiver, data):
        if bytes(100) in data:
            largest[receiver] = max(largest[receiver], len(data))

    world.links.tap = measure
    await alice.run(publish, alice, range(5), pause_s=0.5)
    assert all(labels(each) == list(range(5)) for each in got)
    assert bystander.name not in largest
    assert max(largest[reader.name] for reader in readers) < 600
