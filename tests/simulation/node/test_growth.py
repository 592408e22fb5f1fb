"""What a node pays depends neither on past clients nor on the number of topics."""

import asyncio
import logging
from collections import Counter

import pytest

from barrel_p2p import Atom, MapClosed, receive, spawn
from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.membership.service import Membership
from barrel_p2p.pubsub.service import PubSubService
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.replication.service import Replication
from harness.internals import service_of
from harness.stories import story


def traffic(world):
    """Count the bytes by sender and receiver."""
    sent = Counter()
    world.links.tap = lambda sender, receiver, data: sent.update({(sender, receiver): len(data)})
    return sent


def received_by(host, sent):
    return sorted(count for (_, receiver), count in sent.items() if receiver == host.name)


def client_of(world, hosts, app=None):
    return world.client(app, contact_nodes=[host.name for host in hosts])


async def opened(host, entries=()):
    shared = await host.run(host.node.maps.open, "stock")
    await host.run(shared.aupdate, entries)
    return shared


async def subscribed(host, topics):
    got = []

    async def subscriber():
        for topic in topics:
            host.node.pubsub.subscribe(topic)
        while True:
            got.append(await receive())

    await host.run(spawn, subscriber)
    return got


def users(*numbers):
    return [f"user:{number}" for number in range(*numbers)]


# --- clients ----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_past_client_is_in_no_table_and_no_log(world, caplog):
    caplog.set_level(logging.INFO, "barrel_p2p")
    hosts = await world.cluster(3)
    maps = [await opened(host) for host in hosts]
    client = await client_of(world, hosts)
    await client.run((await opened(client)).synced)
    await client.run(client.node.registry.register, "script")
    await asyncio.sleep(1)
    await client.stop()
    await asyncio.sleep(70)
    for host, shared in zip(hosts, maps, strict=True):
        registry = service_of(host.node, RegistryService).state.entries.state
        assert client.name not in shared._state.seen and client.name not in registry.seen
        assert service_of(host.node, Membership).table[client.name].creation is None
        assert client.name not in host.node.passive_view()
    assert not [
        line
        for line in world.log
        if client.name in line.text and line.level > logging.DEBUG and line.node != client.name
    ]


@pytest.mark.slow
@story
async def test_only_members_that_have_registered_are_in_the_vector_of_the_registry(world):
    writer, *others = await world.cluster(3)
    await writer.run(writer.node.registry.register, "resize")
    others.append(await world.start("late", contact_nodes=[others[0].name]))
    await asyncio.sleep(5)
    for host in [writer, *others]:
        registry = service_of(host.node, RegistryService).state.entries.state
        assert set(registry.testimony(0)) == {writer.name}


@story
async def test_the_death_of_a_member_is_a_warning_and_its_exit_is_none(world, caplog):
    caplog.set_level(logging.INFO, "barrel_p2p")
    _, stopping, dying = await world.cluster(3)
    await stopping.stop()
    dying.kill()
    await asyncio.sleep(20)
    told = {(line.level, line.text) for line in world.log}
    assert (logging.INFO, f"{stopping.name} has stopped") in told
    assert (logging.INFO, f"{dying.name} is disconnected: {stopping.name} stops") in told
    assert (logging.INFO, f"{stopping.name} is down: {stopping.name} stops") in told
    assert [text.split()[0] for level, text in told if level == logging.WARNING and "dead" in text] == [dying.name]


@pytest.mark.slow
@story
async def test_the_name_of_a_stopped_node_leaves_the_passive_views_in_time(world):
    *staying, stopping = await world.cluster(7, active_size=3, shuffle_period_ms=500, passive_max_age_ms=3000)
    await stopping.stop()
    await asyncio.sleep(30)
    assert not any(stopping.name in host.node.passive_view() for host in staying)


# --- copies -----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_one_neighbour_sends_the_living_entries_and_calls_overtake_them(world):
    hosts = await world.cluster(3)
    maps = [await opened(host) for host in hosts]
    await hosts[0].run(maps[0].aupdate, dict.fromkeys(range(4000), "x" * 100))
    await hosts[0].run(lambda: [maps[0].discard(key) for key in range(1000)])
    await asyncio.sleep(60)
    client = await client_of(world, hosts)
    await world.until(lambda: len(client.node.active_view()) == 2)
    sent = traffic(world)
    copy = await opened(client)
    assert all(await asyncio.gather(*(client.run(client.node.ping, name) for name in client.node.active_view())))
    assert len(copy) < 1500
    await client.run(copy.synced)
    assert len(copy) == 3000 and copy.statistics().tombstones == 0
    await asyncio.sleep(5)
    *others, source = received_by(client, sent)
    assert sum(others) < source / 20


@pytest.mark.slow
@story
async def test_synced_finds_a_copy_that_no_neighbour_has(world):
    first, *others = await world.cluster(8, active_size=3)
    await asyncio.sleep(10)
    far = next(host for host in others if host.name not in first.node.active_view())
    await opened(far, {"apples": 3})
    await asyncio.sleep(5)
    copy = await opened(first)
    await first.run(copy.synced)
    assert copy == {"apples": 3}


@pytest.mark.slow
@story
async def test_synced_distrusts_neighbours_that_only_agree_with_each_other(world):
    *others, first = await world.cluster(8, active_size=3)
    await asyncio.sleep(40)
    near = world.host(first.node.active_view()[0])
    around = {*first.node.active_view(), *near.node.active_view()}
    await opened(next(host for host in others if host.name not in around), {"apples": 3})
    await asyncio.sleep(5)
    copy, _ = await opened(first), await opened(near)
    await asyncio.sleep(35)
    await first.run(copy.synced)
    assert copy == {"apples": 3}


@pytest.mark.slow
@story
async def test_synced_distrusts_a_neighbour_that_caught_up_before_other_members_came(world):
    seed, holder = await world.start("seed"), await world.start("holder")
    await seed.run((await opened(seed)).synced)
    await opened(holder, dict.fromkeys(range(1500)))
    client = await client_of(world, [seed])
    copy = await opened(client)
    world.links.ports[holder.name].slow_ms = 300
    await holder.run(holder.node.join, seed.name)
    await world.until(lambda: holder.name in client.node.members())
    await client.run(copy.synced)
    assert len(copy) == 1500


@pytest.mark.slow
@story
async def test_synced_waits_if_the_only_peer_vanishes_in_the_middle_of_the_copy(world):
    alice, bob = await world.cluster(2)
    await opened(alice, dict.fromkeys(range(1500)))
    await asyncio.sleep(1)
    world.links.ports[alice.name].slow_ms = 500
    copy = await opened(bob)
    waiting = bob.run(copy.synced)
    await world.until(lambda: copy)
    world.cut(alice, bob)
    await asyncio.sleep(120)
    assert len(copy) < 1500 and not waiting.done()
    world.heal()
    await waiting
    assert len(copy) == 1500


@pytest.mark.slow
@story
async def test_a_client_begins_with_all_groups_also_over_a_slow_link(world):
    (host,) = await world.cluster(1)

    async def member():
        for number in range(1300):
            host.node.groups.join(number)
        await receive()

    await host.run(spawn, member)
    world.links.ports[host.name].slow_ms = 600
    counts = []
    await client_of(world, [host], lambda node: counts.append(len(node.groups.which())))
    assert counts == [1300]


@pytest.mark.slow
@story
async def test_synced_waits_for_the_cluster_and_brings_what_was_missed(world):
    hosts = await world.cluster(2)
    shared = await opened(hosts[0], {"apples": 3, "pears": 1})
    client = await client_of(world, hosts)
    copy = await opened(client)
    await client.run(copy.synced)
    world.partition([client], hosts)
    await asyncio.sleep(400)  # until broadcasts are no longer repaired
    await hosts[0].run(lambda: (shared.discard("pears"), shared.update(plums=2)))
    waiting = client.run(copy.synced)
    await asyncio.sleep(30)
    assert not waiting.done()
    world.heal()
    await waiting
    assert copy == {"apples": 3, "plums": 2}


@story
async def test_synced_ends_when_the_map_is_closed(world):
    alice, bob = await world.cluster(2)
    bob.freeze(5)
    waiting = alice.run((await opened(alice)).synced)
    await asyncio.sleep(1)
    await alice.run(alice.node.maps.close, "stock")
    with pytest.raises(MapClosed):
        await waiting


@story
async def test_nonsense_about_copies_is_harmless(world):
    alice, bob = await world.cluster(2)
    shared = await opened(bob, {"apples": 3})
    name, context = Atom("barrel_p2p_map_replica$stock"), service_of(alice.node, Replication)._context
    for sums in (None, b"1", bytes(8), b"\xff" * 16, bytes(1 << 15)):
        await alice.run(context.send, bob.name, Atom(Feature.COPIES.value), (Atom("pull"), name, 1, sums))
    for term in ((Atom("marked"), name), (Atom("mark"), 5), (Atom("pull"), [], 1, b""), 7):
        await alice.run(context.send, bob.name, Atom(Feature.COPIES.value), term)
    await asyncio.sleep(1)
    assert shared.statistics().refused == {"bad_digest": 5}


# --- topics -----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_login_costs_no_more_with_many_topics_and_attracts_no_other_messages(world):
    web, api, _ = await world.cluster(3)
    sent, costs = traffic(world), []
    for topics in (users(10), users(10, 20_000)):
        await subscribed(web, topics)
        await asyncio.sleep(10)
        sent.clear()
        for user in users(100_000 * (len(costs) + 1), 100_000 * (len(costs) + 1) + 20):
            await subscribed(web, [user])
            await asyncio.sleep(0.1)
        costs.append(sent.total())
    assert costs[1] < 1.2 * costs[0]
    sent.clear()
    for user in users(900_000, 900_100):
        await api.run(api.node.pubsub.publish, user, bytes(1000))
    await asyncio.sleep(1)
    assert sum(received_by(web, sent)) < 5000


@pytest.mark.slow
@story
async def test_a_client_gets_the_topics_only_when_it_publishes_and_loses_nothing(world):
    hosts = await world.cluster(3)
    got = await subscribed(hosts[0], users(20_000))
    await asyncio.sleep(5)
    sent = traffic(world)
    client = await client_of(world, hosts)
    await asyncio.sleep(2)
    assert sum(received_by(client, sent)) < 30_000  # the topics take 80,000
    for number in range(50):
        await client.run(client.node.pubsub.publish, f"user:{number * 800}", number)
        await asyncio.sleep(0.002)
    await asyncio.sleep(1)
    assert got == list(range(25))
    assert 80_000 < sum(received_by(client, sent)) < 140_000


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_subscriptions_count_at_once_while_clients_and_faults_change_the_overlay(world):
    web, api, *others = hosts = await world.cluster(6, active_size=3)
    await subscribed(web, users(40))  # the logins take it past the few topics that travel as a list
    boxes = []
    for number in range(150):
        boxes.append(await subscribed(web, [f"new:{number}"]))
        await api.run(api.node.pubsub.publish, f"new:{number}", number)
        if not number % 15:
            await client_of(world, hosts)
            world.heal()
            world.cut(world.rng.choice((web, api)), world.rng.choice(others))
        await asyncio.sleep(world.rng.choice((0.001, 0.03, 0.3)))
    world.heal()
    await asyncio.sleep(30)
    assert boxes == [[number] for number in range(150)]
    run = (web.name, service_of(web.node, PubSubService)._incarnation[1])
    assert len(service_of(api.node, PubSubService)._topics.machine.of(run).keys) == 190
