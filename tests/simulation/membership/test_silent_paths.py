"""Services go around a silent path, and what was stuck on it does no harm later."""

import asyncio

import pytest

from barrel_p2p import NoProc, call, global_, receive, spawn
from barrel_p2p.testing.scenario import Network
from barrel_p2p.testing.world import World
from harness.features import Clerk
from harness.stories import story


@pytest.mark.slow
@pytest.mark.parametrize("one_way", [False, True])
@story
async def test_published_messages_go_around_complete_and_in_order(world, one_way):
    publisher, subscriber, _ = await world.cluster(3)
    heard = []

    async def listen():
        subscriber.node.pubsub.subscribe("feed")
        while True:
            heard.append((await receive())[0])

    async def publish(numbers):
        for number in numbers:
            await publisher.node.pubsub.publish("feed", (number, bytes(3_000_000 if number == 150 else 20_000)))
            await asyncio.sleep(0.02)

    await subscriber.run(spawn, listen)
    await publisher.run(publish, range(50))
    world.cut(subscriber, publisher, one_way=one_way)
    await asyncio.wait_for(publisher.run(publish, range(50, 300)), 12)
    await world.until(lambda: len(heard) == 300, 2)
    world.heal()
    await publisher.run(publish, range(300, 600))
    await asyncio.sleep(5)
    assert heard == list(range(600))
    assert subscriber.name in publisher.node.active_view()


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0, 90])  # the channel is open, or has ended
@story
async def test_a_map_catches_up_with_its_only_holder_behind_a_broken_path(world, seconds):
    _, holder, reader = await world.cluster(3)
    await holder.run(lambda: holder.node.maps.open("users").aupdate(dict.fromkeys(range(2000), "name")))
    await asyncio.sleep(2)
    world.cut(holder, reader)
    await asyncio.sleep(seconds)
    await asyncio.wait_for(reader.run(lambda: reader.node.maps.open("users").synced()), 5)
    assert len(reader.node.maps.open("users")) == 2000


@story
async def test_a_registration_goes_around_and_does_not_return_with_the_link(world):
    third, owner, operator = await world.cluster(3)
    pid = await owner.run(Clerk.start)
    await operator.run(call, pid, "hello")
    world.cut(owner, operator)
    assert await operator.run(operator.node.global_.register_name, "clerk", pid, timeout=8)
    assert third.node.global_.whereis_name("clerk") == pid
    await operator.run(operator.node.global_.unregister_name, "clerk", timeout=1)
    world.heal()
    await asyncio.sleep(20)
    assert third.node.global_.whereis_name("clerk") is None


@pytest.mark.slow
@story
async def test_a_late_removal_spares_the_next_registration_of_the_same_process(world):
    owner, operator, hung = hosts = await world.cluster(3)
    await asyncio.sleep(5)
    pid = await owner.run(Clerk.start, name=global_("clerk"))
    hung.block(80)
    await operator.run(operator.node.global_.unregister_name, "clerk")
    assert await owner.run(owner.node.global_.register_name, "clerk", pid)
    await asyncio.sleep(100)
    assert [host.node.global_.whereis_name("clerk") for host in hosts] == [pid] * 3


@pytest.mark.slow
@story
async def test_no_registration_waits_for_a_client_that_has_ended(world):
    seed, member = await world.cluster(2)
    await seed.run(Clerk.start, name=global_("first"))
    await asyncio.sleep(2)
    job = await world.client(contact_nodes=[seed.name])
    await job.run(Clerk.start, name=global_("lock"))
    await job.stop()
    job.power_off()
    for number in range(45):
        await asyncio.wait_for(member.run(Clerk.start, name=global_(number)), 0.5)
        await asyncio.sleep(2)


@story
async def test_only_a_registration_waits_for_a_silent_member(world):
    caller, _, hung = await world.cluster(3)
    hung.block(3600)
    with pytest.raises(NoProc):
        await caller.run(call, global_("clerk"), "hello")
    assert hung.name in caller.node.members()
    await caller.run(Clerk.start, name=global_("clerk"))
    assert hung.name not in caller.node.members()


@story
async def test_a_lookup_does_not_wait_for_a_contact_that_is_off(world):
    seed, _ = await world.cluster(2)
    world.host("off").unplug()
    new = await world.start("new", contact_nodes=[seed.name, world.host("off").name])
    await world.until(lambda: len(new.node.members()) == 3)
    with pytest.raises(NoProc):
        await new.run(call, global_("clerk"), "hello", 1)


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("candidates", [3, 15])
def test_a_leader_with_a_quorum_hands_over_within_a_second_between_regions(candidates):
    async def stand(node):
        node.election.lead("feed", quorum=8)
        await asyncio.Future()

    async def hand_over(world):
        hosts = await world.cluster(15)
        for host in hosts[-candidates:]:
            await host.run(spawn, stand, host.node)

        def leaders():
            return [host for host in hosts if host.running and host.node.election.is_leader("feed")]

        await world.until(leaders)
        for _ in range(2):
            await asyncio.sleep(8)
            await leaders()[0].stop()
            await world.until(leaders, 1)

    World(network=Network(latency_ms=(10.0, 50.0))).play(hand_over)
