"""Fence tokens grow through power failures, wrong clocks and failing disks, and elections go on."""

import asyncio

import pytest

from barrel_p2p import receive, spawn
from harness.stories import story

YEAR_S = 365 * 86_400


def candidate(quorum):
    return lambda node: node.election.lead("feed", quorum=quorum)


async def stand(quorum, node):
    node.election.lead("feed", quorum=quorum)
    while True:
        await receive()


def leaders(hosts):
    return [host for host in hosts if host.node.election.is_leader("feed")]


async def elected(world, hosts):
    await world.until(lambda: len(leaders(hosts)) == 1)
    [leader] = leaders(hosts)
    return leader, leader.node.election.fence("feed")


@pytest.mark.slow
@pytest.mark.parametrize("quorum", [2, None])
@story
async def test_tokens_grow_through_power_failures_and_wrong_clocks(world, quorum):
    hosts, tokens = await world.cluster(3, candidate(quorum)), []
    for jump in (YEAR_S, -YEAR_S, 0):
        for host in hosts:
            host.kill()
            host.disk.lose_power()
            host.jump_clock(jump)
        for host in hosts:
            await host.start()
        leader, token = await elected(world, hosts)
        tokens.append(token)
    await asyncio.sleep(5)
    assert {host.node.election.leader("feed").node for host in hosts} == {leader.name}
    await leader.run(leader.node.election.resign, "feed")
    tokens.append((await elected(world, hosts))[1])
    assert tokens == sorted(set(tokens))


@pytest.mark.slow
@story
async def test_fence_tokens_grow_when_the_clocks_are_set_back(world):
    hosts = await world.cluster(3, candidate(2))
    _, before = await elected(world, hosts)
    for host in hosts:
        host.kill()
        host.jump_clock(-45)
    for host in hosts:
        await host.start()
    _, after = await elected(world, hosts)
    assert after > before, f"the token {after} came after {before}"


@pytest.mark.slow
@story
async def test_a_client_does_not_vote_for_a_second_leader(world):
    hosts = await world.cluster(3, candidate(2))
    client = await world.client(contact_nodes=[hosts[0].name])
    await world.until(lambda: leaders(hosts))
    await asyncio.sleep(15)
    world.partition([hosts[0], client], hosts[1:])
    await asyncio.sleep(90)
    assert leaders(hosts[1:])
    assert len(leaders(hosts)) == 1, "both sides have a leader"


@pytest.mark.slow
@story
async def test_a_node_whose_disk_fails_does_not_vote(world):
    hosts = first, *others = await world.cluster(3)
    others[0].disk.full = others[1].disk.unreadable = True
    await first.run(spawn, stand, 2, first.node)
    await asyncio.sleep(30)
    assert not leaders(hosts)
    others[1].disk.unreadable = False
    await elected(world, hosts)


@pytest.mark.slow
@story
async def test_a_leader_keeps_its_votes_when_all_disks_fail(world):
    hosts = await world.cluster(3, candidate(2))
    before = await elected(world, hosts)
    await asyncio.sleep(3)
    for host in hosts:
        host.disk.full = True
    await asyncio.sleep(30)
    assert await elected(world, hosts) == before


@pytest.mark.slow
@story
async def test_disks_that_are_slower_than_an_attempt_elect_a_leader(world):
    hosts = await world.cluster(3, candidate(2))
    for host in hosts:
        host.disk.delay = 2.5
    await elected(world, hosts)


@story
async def test_without_a_quorum_a_candidate_with_a_full_disk_makes_way(world):
    hosts = first, second = await world.cluster(2)
    first.disk.full = True
    for host in hosts:
        await host.run(spawn, stand, None, host.node)
    leader, before = await elected(world, hosts)
    assert leader is second
    first.disk.full = False
    await world.until(lambda: leaders(hosts) == [first])
    assert first.node.election.fence("feed") > before
