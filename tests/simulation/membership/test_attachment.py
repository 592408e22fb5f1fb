"""A node gets nothing exclusive until it has joined its contacts, and a client only while it has a member."""

import asyncio

import pytest

from barrel_p2p import CallTimeout, NotConnected, self_pid, spawn
from harness.stories import story

ALL = {"leader", "leader by votes", "lock by votes", "lock", "name"}


def ways(node):
    async def lead(name, quorum):
        node.election.lead(name, quorum=quorum)
        while not node.election.is_leader(name):  # noqa: ASYNC110
            await asyncio.sleep(0.1)

    async def vote():
        async with node.election.lock("migration", 1):
            pass

    return {
        "leader": lambda: lead("feed", None),
        "leader by votes": lambda: lead("votes", 1),
        "lock by votes": vote,
        "lock": lambda: node.global_.set_lock(("printer", self_pid())),
        "name": lambda: node.global_.register_name("billing", self_pid(), timeout=None),
    }


async def take_all(host):
    """Return the set of what the host has got so far."""
    got = set()

    async def take(what, how):
        await how()
        got.add(what)
        await asyncio.Future()

    for what, how in ways(host.node).items():
        await host.run(spawn, take, what, how)
    return got


@story
async def test_a_node_gets_nothing_until_it_has_joined(world):
    contact = await world.start("contact")
    late = world.host("late")
    world.cut(late, contact)
    await late.start(contact_nodes=[contact.name])
    got = await take_all(late)
    await asyncio.sleep(40)
    assert not got and late.node.election.leader("feed") is None

    async def impatient():
        assert not await late.node.global_.set_lock(("other", 1), retries=1)
        for block in (late.node.global_.trans(("other", 1), timeout=1), late.node.election.lock("other", 1, 1)):
            with pytest.raises(CallTimeout, match="has not joined the cluster of contact@"):
                await block.__aenter__()

    await late.run(impatient)
    world.heal()
    await world.until(lambda: got == ALL)


@story
async def test_a_member_without_contacts_and_the_last_survivor_get_everything(world):
    seed = await world.start("seed")
    survivor = await world.start("survivor", contact_nodes=[seed.name])
    alone = await world.start("alone")
    await world.until(lambda: survivor.node.ready)
    await seed.stop()
    results = [await take_all(host) for host in (alone, survivor)]
    await world.until(lambda: results == [ALL, ALL])


@story
async def test_a_client_gets_things_only_while_it_has_a_member(world):
    contact = await world.start("contact")
    client = await world.client(contact_nodes=[contact.name])
    await contact.stop()
    await asyncio.sleep(1)
    got = await take_all(client)
    await asyncio.sleep(40)
    assert not got
    await contact.start()
    await world.until(lambda: got == ALL)
    world.cut(client, contact)
    await world.until(lambda: not client.node.election.is_leader("feed"))
    await asyncio.sleep(20)
    assert not client.node.election.is_leader("feed")
    world.heal()
    await world.until(lambda: client.node.election.is_leader("feed"))


@story
async def test_a_client_without_contacts_needs_a_connection(world):
    member = await world.start("member")
    client = await world.client()

    async def refused():
        found = set()
        for what, how in ways(client.node).items():
            try:
                await how()
            except NotConnected as error:
                assert "give it contact_nodes" in str(error)
                found.add(what)
        return found

    assert await client.run(refused) == ALL
    await client.run(client.node.connect, member.name)
    assert not await client.run(refused)


@story
async def test_a_client_that_has_only_connected_does_not_lead_beside_the_leader_of_the_cluster(world):
    member = await world.start("member")
    client = await world.client()

    async def lead(node, priority):
        node.election.lead("feed", priority, quorum=None)
        await asyncio.Future()

    await member.run(spawn, lead, member.node, 1)
    await world.until(lambda: member.node.election.is_leader("feed"))
    await client.run(client.node.connect, member.name)
    await client.run(spawn, lead, client.node, 0)
    await asyncio.sleep(10)
    assert member.node.election.is_leader("feed") and not client.node.election.is_leader("feed")
    await member.run(member.node.election.resign, "feed")
    await world.until(lambda: client.node.election.is_leader("feed"))


@pytest.mark.parametrize("what", ["lock", "name"])
@story
async def test_clients_that_have_only_connected_to_different_members_exclude_each_other(world, what):
    members, got = await world.cluster(2), []

    async def take(node):
        if what == "lock":
            got.append(await node.global_.set_lock(("printer", self_pid()), retries=0))
        else:
            got.append(await node.global_.register_name("billing", self_pid()))
        await asyncio.Future()

    for number, member in enumerate(members, 1):
        client = await world.client()
        await client.run(client.node.connect, member.name)
        await client.run(spawn, take, client.node)
        await world.until(lambda number=number: len(got) == number)
    assert got == [True, False]


@story
async def test_the_quorum_must_be_chosen(world):
    election = (await world.start("member")).node.election
    with pytest.raises(TypeError, match=r"lead needs quorum.*quorum=None"):
        election.lead("feed", 1)
    with pytest.raises(TypeError, match="lock needs quorum"):
        election.lock("feed", timeout=1)
