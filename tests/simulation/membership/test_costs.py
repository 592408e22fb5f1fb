"""A cluster pays for its living nodes, in a few bytes each."""

import asyncio

import pytest

from barrel_p2p import Atom, GenServer, NoProc, Pid, call, receive, via
from barrel_p2p.membership.heartbeats import PACKED
from barrel_p2p.membership.service import Membership
from harness.internals import kernel_of, service_of
from harness.logs import warnings_of
from harness.pubsub import tap
from harness.stories import story


class Shop(GenServer):
    pass


async def serve(node):
    await Shop.start(name=via("registry", "shop"))


async def pass_two_days(world):
    for _ in range(4):
        for host in world.hosts.values():
            host.jump_clock(12 * 3600)
        await asyncio.sleep(100)


@pytest.mark.slow
@story
async def test_heartbeats_name_no_node_that_the_neighbour_knows(world):
    alice, *_ = await world.cluster(3)
    client = await world.client(contact_nodes=(alice.name,))
    await asyncio.sleep(5)
    messages = []
    world.links.tap = lambda sender, _, data: sender == alice.name and PACKED.encode() in data and messages.append(data)
    await asyncio.sleep(20)
    assert messages and not any(client.name.encode() in message for message in messages)
    assert not warnings_of(world)


@story
async def test_malformed_heartbeats_close_only_their_channel(world):
    alice, bob, carol = await world.cluster(3)
    await asyncio.sleep(3)
    channels = dict(kernel_of(alice.node).channels)
    await bob.run(kernel_of(bob.node).send, alice.name, PACKED, (Atom("beats"), [], b"\xff" * 6))
    await asyncio.sleep(30)
    assert kernel_of(alice.node).channel(bob.name) is not channels[bob.name]
    assert kernel_of(alice.node).channel(carol.name) is channels[carol.name]
    assert not [line for line in world.log if "counts as dead" in line.text]


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_after_a_split_all_far_leases_end_and_no_near_one(world):
    hosts = await world.cluster(12)
    await asyncio.sleep(20)
    halves = [hosts[::2], hosts[1::2]]
    world.partition(*halves)
    await asyncio.sleep(12.1)
    for half in halves:
        names = {host.name for host in half}
        assert all(set(host.node.members()) == names for host in half)
    assert len([line for line in world.log if "counts as dead" in line.text]) == 12 * 6


@pytest.mark.slow
@story
async def test_a_past_member_is_forgotten_and_a_sleeper_does_not_bring_it_back(world):
    alice, sleeper = await world.cluster(2)
    newcomer = world.host("new")
    pod = await world.start("pod-7d9f", serve, contact_nodes=(alice.name,))
    await asyncio.sleep(40)
    sleeper.unplug()
    sleeper.freeze(430)
    await pod.stop()
    await pass_two_days(world)

    messages = []
    world.links.tap = lambda sender, receiver, data: messages.append(data)
    await newcomer.start(contact_nodes=(alice.name,))
    await asyncio.sleep(5)
    # Reminders outlive their node. Passive views forget by the monotonic clock, which has not jumped.
    mentions = [message for message in messages if b"pod-7d9f" in message]
    assert all(b"reminder_replica" in message or b"hyparview" in message for message in mentions)

    sleeper.plug_in()
    sleeper.run(sleeper.node.join, newcomer.name)  # as soon as it wakes, with its old leases
    for _ in range(1500):
        await asyncio.sleep(0.05)
        assert not alice.node.registry.lookup("shop")
        assert not newcomer.node.registry.lookup("shop")
    assert sleeper.name in alice.node.members()
    assert not sleeper.node.registry.lookup("shop")


async def serve_and_lead(node):
    await serve(node)
    node.election.lead("billing", priority=5, quorum=None)
    await asyncio.Event().wait()


async def lead_and_listen(node, events):
    node.registry.subscribe("shop")
    node.election.lead("billing", quorum=None)
    while True:
        events.append(await receive())


@pytest.mark.slow
@story
async def test_a_sleeper_does_not_bring_back_the_entries_of_an_earlier_run(world):
    alice, owner, sleeper = await world.cluster(3)
    owner.run(serve_and_lead, owner.node)
    await asyncio.sleep(40)
    sleeper.unplug()
    sleeper.freeze(430)
    owner.kill()
    await owner.start()
    till = await owner.run(lambda: Shop.start(name=via("registry", "till")))
    events = []
    alice.run(lead_and_listen, alice.node, events)
    await pass_two_days(world)

    events.clear()
    sleeper.plug_in()
    world.partition([sleeper], [owner])  # so that the owner can't overrule them first
    await asyncio.sleep(120)
    assert events == []
    for host in (alice, sleeper):
        assert not host.node.registry.lookup("shop")
        assert [service.pid for service in host.node.registry.lookup("till")] == [till]
        assert host.node.election.leader("billing").node == alice.name


@pytest.mark.slow
@pytest.mark.parametrize("asleep_s", [100, 320, 600])
@story
async def test_a_sleeper_does_not_revive_a_killed_node(world, asleep_s):
    alice, owner, sleeper = await world.cluster(3)
    owner.run(serve_and_lead, owner.node)
    events = []
    alice.run(lead_and_listen, alice.node, events)
    await asyncio.sleep(40)
    sleeper.freeze(asleep_s)
    owner.kill()
    await asyncio.sleep(asleep_s - 1)

    events.clear()
    await asyncio.sleep(60)
    assert events == []
    assert alice.node.members() == sleeper.node.members() == [alice.name, sleeper.name]


@pytest.mark.slow
@story
async def test_a_newcomer_learns_of_a_member_whose_clock_has_fallen_behind(world):
    alice, slow = await world.cluster(2)
    slow.jump_clock(-3600)
    await asyncio.sleep(600)
    newcomer = await world.start("new", contact_nodes=(alice.name,))
    await asyncio.sleep(10)
    assert slow.name in newcomer.node.members()


@story
async def test_a_run_whose_clock_was_ahead_does_not_supersede_the_next_one(world):
    alice, owner = await world.cluster(2)
    owner.jump_clock(2 * 3600)
    await asyncio.sleep(10)
    now_ms = kernel_of(alice.node).wall_ms()
    of_another_run = Pid(Atom(owner.name), 1, 0, kernel_of(owner.node).creation + 1)
    membership = service_of(alice.node, Membership)
    assert membership.is_superseded(of_another_run, now_ms - 60_000)
    assert not membership.is_superseded(of_another_run, now_ms + 60_000)


@pytest.mark.slow
@story
async def test_repeated_calls_of_an_empty_pool_ask_only_the_neighbours(world):
    *_, caller = await world.cluster(8, active_size=3)
    await asyncio.sleep(5)

    async def goes_far(address):
        requests = tap(world, b"barrel_p2p_router")
        with pytest.raises(NoProc):
            await caller.run(call, via(address, "resize"), "hello")
        assert requests
        return any(sender != caller.name for sender, _ in requests)

    assert await goes_far("pool")
    assert not await goes_far("pool")
    assert await goes_far("registry")
    await asyncio.sleep(5)
    assert await goes_far("pool")
