"""The broadcasts of a busy program share a message, and each still arrives once, also beside nodes without bundles."""

import asyncio
from collections import Counter, defaultdict

import pytest

from barrel_p2p import Atom, receive, spawn
from barrel_p2p.metrics.instruments import GOSSIP_RECEIVED, GOSSIP_SENT
from barrel_p2p.overlay.plumtree.bundles import new_bundle_id
from barrel_p2p.overlay.plumtree.events import Gossip
from barrel_p2p.overlay.plumtree.wire import PROCESS, PlumtreeWire
from barrel_p2p.term.codec import encode
from barrel_p2p.testing.world import World
from harness.internals import kernel_of
from harness.logs import warnings_of
from harness.replication.old_nodes import make_old
from harness.samples import seeds
from harness.stories import story


class Listeners(defaultdict):
    """What each node has heard, in order."""

    def __init__(self):
        super().__init__(list)

    def app(self, node):
        spawn(self._listen, node)

    async def _listen(self, node):
        node.gossip.subscribe("news")
        node.gossip.subscribe("other")
        while True:
            _, broadcast = await receive()
            self[node.name].append(broadcast)


def broadcast_all(host, broadcasts):
    async def program():
        for tag, payload in broadcasts:
            host.node.gossip.broadcast(tag, payload)
            await asyncio.sleep(0)

    return host.run(program)


def counted(host, instrument):
    return host.node.statistics().metrics[instrument.name].value


@story
async def test_many_broadcasts_share_a_message_keep_their_order_and_count_singly(world):
    heard, messages = Listeners(), []
    writer, reader = await world.cluster(2, heard.app)
    await asyncio.sleep(5)
    sent, received = counted(writer, GOSSIP_SENT), counted(reader, GOSSIP_RECEIVED)
    world.links.tap = lambda _, __, data: messages.append(data) if b"payload" in data else None
    broadcasts = [("other" if number == 300 else "news", ("payload", "", number)) for number in range(600)]
    await broadcast_all(writer, broadcasts)
    await asyncio.sleep(1)
    assert heard[reader.name] == heard[writer.name] == broadcasts
    assert len(messages) < 20
    assert counted(writer, GOSSIP_SENT) - sent >= 600 and counted(reader, GOSSIP_RECEIVED) - received >= 600


@pytest.mark.parametrize("name", ["new", "old"])
@story
async def test_a_part_that_is_no_term_costs_only_itself(world, monkeypatch, name):
    make_old(monkeypatch)
    heard = Listeners()
    relay = await world.start("relay", heard.app)
    other = await world.start(name, heard.app, contact_nodes=[relay.name])
    faulty = await world.start("faulty", contact_nodes=[relay.name])
    await asyncio.sleep(5)
    for count, parts in (3, [encode(1), b"\x83z", encode(3)]), (2, [encode(4)]), (1, [5]), (1, "six"):
        message = PlumtreeWire(faulty.name).encode(Gossip(new_bundle_id(world.rng, count), "news", parts))
        await faulty.run(kernel_of(faulty.node).send, Atom(relay.name), PROCESS, message)
    await asyncio.sleep(5)
    assert heard[relay.name] == heard[other.name] == [("news", 1), ("news", 3)]
    assert not warnings_of(world)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(4, for_release=100))
def test_each_broadcast_and_write_arrives_once_among_old_and_new_nodes_with_cuts(seed, monkeypatch):
    """A new neighbour hears of 64 broadcasts, so a burst is shorter."""
    make_old(monkeypatch)
    heard = Listeners()

    def app(node):
        heard.app(node)
        node.maps.open("m")

    async def play(world):
        rng = world.rng
        hosts = []
        for number in range(8):
            contacts = [host.name for host in hosts[-1:]]
            name = f"{'old' if number % 3 == seed % 3 else 'new'}{number}"
            hosts.append(await world.start(name, app, contact_nodes=contacts, active_size=3))
        await asyncio.sleep(10)
        for source in hosts:
            for target in hosts:
                world.link(source, target).latency_ms = rng.choice([1, 5, 40, 300])
        expected, written = Counter(), {}
        for burst in range(12):
            writer, victim = rng.choice(hosts), rng.choice(hosts)
            broadcasts = [("news", (burst, number)) for number in range(rng.randint(1, 40))]
            changes = {rng.randrange(60): ("", frozenset([burst])) for _ in range(20)}
            expected.update(broadcasts)
            written |= changes
            await broadcast_all(writer, broadcasts)
            await writer.run(writer.node.maps.open("m").update, changes)
            await asyncio.sleep(rng.choice([0, 0.003, 0.05, 0.3]))
            for neighbour in victim.node.active_view()[: rng.randrange(3)]:
                if rng.random() < 0.5:
                    await victim.run(victim.node.disconnect, neighbour)
                else:
                    world.cut(victim, next(host for host in hosts if host.name == neighbour))
            await asyncio.sleep(4)
            world.heal()
            await asyncio.sleep(12)
            for host in hosts:
                assert Counter(heard[host.name]) == expected, host.name
                assert await host.run(dict, host.node.maps.open("m")) == written, host.name

    World(seed).play(play)
