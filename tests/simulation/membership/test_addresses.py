"""The address that a node states reaches all nodes with its lease, and only the node itself has the last word."""

import asyncio
import itertools
from random import Random

import pytest

from barrel_p2p import CallTimeout, Entity, GenServer, NotConnected, call, method
from barrel_p2p.membership.heartbeats import PACKED
from barrel_p2p.membership.node_leases import REMEMBER_MS
from barrel_p2p.membership.service import Membership
from barrel_p2p.net.discovery.stated import Stated
from barrel_p2p.overlay.service import Overlay
from harness.internals import service_of
from harness.logs import warnings_of
from harness.samples import seeds
from harness.stories import story


def stated(host, name):
    return service_of(host.node, Membership).addresses.lease_of(name).stated


def port_of(host, other):
    return getattr(stated(host, other.name), "port", None)


def all_know(hosts):
    return all(port_of(one, other) == other.port.number for one, other in itertools.permutations(hosts, 2))


async def dial(host, other):
    """Make a new connection, unless the two are neighbours."""
    if other.name not in service_of(host.node, Overlay).linked:
        await host.run(host.node.disconnect, other.name)
    await host.run(host.node.connect, other.name)


def sent_to(world, service):
    """Collect the messages for a service, each with its receiver."""
    messages, codec = [], next(iter(world.hosts.values())).node.options.codec()

    def tap(sender, receiver, data):
        control, end = codec.decode_prefix(data)
        if control[-1] == service:
            messages.append((receiver, codec.decode(data[end:])))

    world.links.tap = tap
    return messages


def has_addresses(message):
    return len(message) > {"table": 2, "beats": 3}[message[0]]


@story
async def test_a_late_newcomer_and_a_client_get_each_address_with_its_lease(world):
    hosts = await world.cluster(3)
    await asyncio.sleep(10)
    late = await world.start("late", contact_nodes=[hosts[1].name])
    lacking = []

    def check(change):
        if change.has_arrived and stated(late, change.node) is None:
            lacking.append(change.node)

    service_of(late.node, Membership).watch(check)
    client = await world.client(contact_nodes=[hosts[2].name])
    assert all(port_of(client, host) == host.port.number for host in hosts)
    await world.until(lambda: all_know([*hosts, late, client]), within=2)
    assert lacking == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3))
@story
async def test_each_node_dials_each_other_one_after_any_restarts(world, seed):
    rng, ports = Random(seed), itertools.count(9000)
    contact, *members = await world.cluster(9)
    client = await world.client(contact_nodes=[contact.name])
    for _ in range(6):
        host = rng.choice(members)
        if rng.random() < 0.5:
            host.kill()
        else:
            await host.stop()
        await asyncio.sleep(rng.choice([0, 1, 15]))
        await host.start(listen_port=next(ports))
    await world.until(lambda: all(len(host.node.members()) == 9 for host in members), within=30)
    await contact.stop()
    await world.until(lambda: all_know([*members, client]), within=15)
    for one, other in itertools.permutations([*members, client], 2):
        await dial(one, other)


@story
async def test_an_idle_cluster_sends_no_address_and_an_address_starts_no_dial(world):
    first, second = await world.cluster(2)
    clients = [await world.client(contact_nodes=[first.name]) for _ in range(2)]
    await asyncio.sleep(3)
    messages = sent_to(world, PACKED)
    await asyncio.sleep(6)
    assert messages and not any(has_addresses(message) for _, message in messages)
    assert all_know([first, second, *clients])
    assert clients[1].name not in clients[0].node.nodes()


@pytest.mark.slow
@story
async def test_a_long_lease_repeats_no_address(world):
    await world.cluster(2, lease_ms=100_000)
    await asyncio.sleep(30)
    messages = sent_to(world, PACKED)
    await asyncio.sleep(60)
    assert messages and not any(has_addresses(message) for _, message in messages)


@pytest.mark.slow
@story
async def test_a_long_partition_heals_without_a_contact(world):
    contact, *members = await world.cluster(5)
    await contact.stop()
    await asyncio.sleep(30)
    world.partition(members[:2], members[2:])
    await asyncio.sleep(2 * REMEMBER_MS / 1000)
    world.heal()
    await world.until(lambda: all(len(host.node.members()) == 4 for host in members), within=500)
    await world.until(lambda: all_know(members), within=5)


@pytest.mark.slow
@story
async def test_the_addresses_of_past_nodes_are_forgotten(world):
    first, second, third = await world.cluster(3)
    client = await world.client(contact_nodes=[second.name])
    await world.until(lambda: all_know([first, second, third, client]))
    await third.stop()
    client.kill()
    await world.until(lambda: port_of(first, third) is None, within=1)
    await asyncio.sleep(120)
    assert set(service_of(first.node, Membership).addresses._entries) == {first.name, second.name}


@pytest.mark.slow
@pytest.mark.parametrize(("ahead_ms", "version"), [(0, 0), (5, "number"), (3_600_000, "number"), (5, (1 << 64) - 1)])
@story
async def test_a_forged_address_is_corrected_within_seconds(world, ahead_ms, version):
    liar, *others, victim = hosts = await world.cluster(4)
    await asyncio.sleep(3)
    membership = service_of(liar.node, Membership)
    lease = membership._node_leases._leases[victim.name]

    def lie():
        lease.number += ahead_ms
        forged = Stated(lease.number if version == "number" else version, 65_000, "10.9.9.9")
        membership.addresses._put(victim.name, lease.creation, forged)

    await liar.run(lie)
    await asyncio.sleep(0.5)
    await world.until(lambda: all(port_of(host, victim) == victim.port.number for host in others), within=4)
    await asyncio.sleep(5)
    assert all_know(hosts[1:])


class Slow(Entity):
    kind = "slow"

    @method
    async def get(self) -> int:
        return 1


@pytest.mark.slow
@story
async def test_an_unreachable_node_is_named_as_that(world):
    async def app(node):
        await GenServer.start(name="server")
        node.entities.register(Slow)

    contact = await world.start("contact")
    worker = await world.start("worker", app, contact_nodes=[contact.name], auto_init=True)
    await world.until(lambda: worker.node.ready)
    caller = world.host("client-0123456789abcdef")
    world.cut(caller, worker)
    await caller.start(contact_nodes=[contact.name])
    address = f"{worker.name.partition('@')[2]}:{worker.port.number}"
    for attempt in (
        lambda: Slow.ref("ann", timeout=2).get(),
        lambda: call(("server", worker.name), "hello", 0.5),
        lambda: caller.node.rpc(worker.name, "erlang", "node", timeout=0.5),
    ):
        with pytest.raises(CallTimeout, match=rf"{worker.name} is not reachable.*{address}.*firewall"):
            await caller.run(attempt)
    with pytest.raises(NotConnected, match=rf"has stated the UDP port {worker.port.number}.*firewall"):
        await caller.run(caller.node.connect, worker.name)


@story
async def test_another_member_at_the_usual_port_is_no_fault(world):
    contact = await world.start("contact@10.7.0.1", listen_port=4433)
    other = await world.start("other@10.7.0.2", contact_nodes=[contact.name])
    worker = await world.start("worker@10.7.0.1", contact_nodes=[contact.name])
    await world.until(lambda: all_know([contact, other, worker]))
    await worker.stop()
    await asyncio.sleep(1)
    with pytest.raises(NotConnected, match=r"worker@10\.7\.0\.1 isn't at 10\.7\.0\.1:4433"):
        await other.run(other.node.connect, worker.name)
    await asyncio.sleep(1)
    assert warnings_of(world) == []
