"""Hints at the addresses of new members reach every node, and cost a bounded amount of memory and traffic."""

import asyncio

import pytest

from barrel_p2p import Atom
from barrel_p2p.membership.address_hints import LIFE_S, MAX_HINTS, NAME
from harness.internals import kernel_of
from harness.stories import story

POD = Atom("pod@pod.example")
ADDRESS = ("10.1.0.7", 4433)


def hint_of(host, node=POD):
    return kernel_of(host.node).carrier.hint_for(node)


async def tell(sender, receiver, message):
    await sender.run(kernel_of(sender.node).send, receiver.name, NAME, message)
    await asyncio.sleep(1)


def count_messages(world):
    messages = []
    world.links.tap = lambda _, __, data: messages.append(data) if NAME.encode() in data else None
    return messages


@story
async def test_a_hint_reaches_members_clients_and_newcomers_and_expires(world):
    first, second, third = await world.cluster(3)
    client = await world.client(contact_nodes=[third.name])
    await tell(first, second, [(POD, 7, *ADDRESS, 10)])
    newcomer = await world.start("newcomer", contact_nodes=[first.name])
    await world.until(lambda: hint_of(newcomer) == ADDRESS, within=5)
    assert hint_of(second) == hint_of(third) == hint_of(client) == ADDRESS
    messages = count_messages(world)
    await asyncio.sleep(10)
    assert not any(map(hint_of, world.hosts.values()))
    assert len(messages) < 10


@story
async def test_a_node_that_chooses_its_own_paths_passes_hints_on_but_dials_none(world):
    first = await world.start("first")
    hooked = await world.start("hooked", contact_nodes=[first.name], on_address=lambda _, address: address)
    await world.until(lambda: hooked.node.ready, within=5)
    third = await world.start("third", contact_nodes=[hooked.name])
    await world.until(lambda: third.node.ready, within=5)
    await tell(first, hooked, [(POD, 7, *ADDRESS, 10)])
    assert hint_of(hooked) is None
    assert hint_of(third) == ADDRESS


@pytest.mark.slow
@story
async def test_the_hint_of_the_latest_run_counts_until_that_run_has_ended(world):
    first, second = await world.cluster(2)
    pod = await world.start(POD, contact_nodes=[first.name])
    await world.until(lambda: POD in second.node.members())
    creation = kernel_of(pod.node).creation
    await tell(first, second, [(POD, creation ^ 1, "10.1.0.6", 4433, 60), (POD, creation, *ADDRESS, 60)])
    assert hint_of(second) == ADDRESS
    await pod.stop()
    await world.until(lambda: hint_of(second) is None, within=2)


@pytest.mark.slow
@story
async def test_a_peer_can_leave_only_so_many_hints_for_so_long(world):
    first, second = await world.cluster(2)
    pods = [Atom(f"pod@pod-{number}.example") for number in range(MAX_HINTS + 10)]
    for some in (pods[:100], pods[100:]):
        await tell(first, second, [(pod, 7, *ADDRESS, 10**30) for pod in some])
    assert sum(hint_of(second, pod) is not None for pod in pods) == MAX_HINTS
    await asyncio.sleep(LIFE_S)
    assert not any(hint_of(second, pod) for pod in pods)


@story
async def test_unusable_hints_are_ignored(world):
    first, second = await world.cluster(2)
    by_address = Atom("pod@10.1.0.6")
    entries = [
        (POD, 7, "127.0.0.1", 4433, 60),  # of another machine
        (POD, 7, "other.example", 4433, 60),
        (POD, 7, "fe80::1%" + "x" * 100, 4433, 60),
        (POD, 7, "10.1.0.7", 0, 60),
        (POD, 7, "10.1.0.7", 1 << 16, 60),
        (POD, 1 << 32, *ADDRESS, 60),
        (POD, 7, *ADDRESS, -(10**400)),
        (POD, 7, *ADDRESS),
        (Atom("no name"), 7, *ADDRESS, 60),
        (by_address, 7, *ADDRESS, 60),
        None,
    ]
    for message in (entries, (POD, 7, *ADDRESS, 60), b"junk"):
        await tell(first, second, message)
    assert not any(hint_of(second, node) for node in (POD, by_address, Atom("no name")))
    assert first.name in second.node.nodes()
