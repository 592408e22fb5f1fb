from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest

from guarantees import program
from guarantees.hosts import each, until
from guarantees.promises import holds, promise
from harness.names import many

pytestmark = pytest.mark.slow

NAMES = many(17)
CONTESTED = [("contested", name) for name in NAMES[:3]]  # several nodes stand for these at the same time


async def leads(host, names=NAMES):
    """Wait until a node leads all elections and has told its candidates. Return the tokens."""
    tokens = []

    async def elected():
        tokens[:] = await host.do(program.fences, names)
        return all(pair in host.heard["elected"] for pair in zip(names, tokens, strict=True))

    await until(elected)
    return tokens


def grow(*tokens):
    return all(list(column) == sorted(set(column)) for column in zip(*tokens, strict=True))


async def give_up(host, candidates):
    """Half of the candidates resign, and the others end."""
    for name in NAMES[::2]:
        await host.do("election.resign", name)
    for pid in candidates[1::2]:
        await host.do(program.end, pid)


async def doubly_led(hosts, names):
    """The names with two leaders. A node that leads with one token in two rounds has led between them."""
    before, after = [await each(hosts, program.fences, names) for _ in range(2)]
    return [
        name
        for index, name in enumerate(names)
        if sum(one[index] is not None and one[index] == two[index] for one, two in zip(before, after, strict=True)) > 1
    ]


@asynccontextmanager
async def never_two_leaders(hosts, names):
    async def watch():
        while not over.is_set():
            doubles.extend(await doubly_led(hosts, names))
            await asyncio.sleep(0.2)

    over, doubles = asyncio.Event(), []
    watching = asyncio.create_task(watch())
    try:
        yield
    finally:
        over.set()
        await watching
    assert not doubles, "two nodes led at once"


@promise("election", "first-leader", "one-leader", "tokens", "handover", "failover")
@pytest.mark.machines(4)
async def test_each_way_to_end_a_leader_without_a_quorum(site):
    first, second, third, killed = hosts = await site.cluster(4)
    candidates = await first.do(program.stand, NAMES, priority=2)
    await second.do(program.stand, NAMES, priority=1)
    await third.do(program.stand, NAMES)
    await killed.do(program.stand, ["feed reader"], priority=1)
    await third.do(program.stand, ["feed reader"])
    tokens, old = [await leads(first)], await leads(killed, ["feed reader"])

    async def one_leader():
        return not await doubly_led(hosts, [*NAMES, "feed reader"])

    await until(one_leader)
    tokens[0], old = await leads(first), await leads(killed, ["feed reader"])
    await give_up(first, candidates)
    tokens.append(await leads(second))
    assert not any(await first.do(program.fences, NAMES))

    await asyncio.gather(killed.kill(), second.stop())
    tokens.append(await leads(third))
    assert not await third.do("election.is_leader", "feed reader"), "a stop is quicker than the end of a lease"
    assert grow(*tokens) and grow(old, await leads(third, ["feed reader"]))


@promise("election", "starting-nodes")
async def test_a_node_whose_contact_is_down_leads_only_once_it_has_joined(site):
    alone = await site.start(1)
    await alone.do(program.stand, NAMES)
    await asyncio.sleep(3)  # A candidate needs a second.
    assert not any(await alone.do(program.fences, NAMES))
    await site.start(0)
    await leads(alone)


@promise(
    "election",
    "first-leader-quorum",
    "one-leader-quorum",
    "tokens-quorum",
    "handover-quorum",
    "failover-quorum",
    "too-few-nodes",
)
@pytest.mark.machines(5)
async def test_each_way_to_end_a_leader_with_a_quorum(site):
    resigning, stopped, killed, heir, voter = hosts = await site.cluster(5)
    candidates = await resigning.do(program.stand, NAMES, quorum=3)
    await stopped.do(program.stand, ["of the stopped"], quorum=3)
    await killed.do(program.stand, ["of the killed"], quorum=3)
    await each([resigning, heir, voter], program.stand, CONTESTED, quorum=3)
    names = [*NAMES, "of the stopped", "of the killed"]

    async def all_are_led():
        return all(any(tokens) for tokens in zip(*await each(hosts, program.fences, CONTESTED), strict=True))

    async with never_two_leaders(hosts, CONTESTED):
        old = await leads(resigning) + await leads(stopped, names[-2:-1]) + await leads(killed, names[-1:])
        await until(all_are_led)
    await heir.do(program.stand, names, quorum=3)

    async with never_two_leaders([resigning, heir, voter], names + CONTESTED):
        await asyncio.gather(give_up(resigning, candidates), stopped.stop(), killed.kill())
        await leads(heir, names[:-1])
        as_slow_as_a_kill = await heir.do("election.is_leader", "of the killed")
        assert grow(old, await leads(heir, names))

    await voter.kill()

    async def nobody_leads():
        return not any(await heir.do(program.fences, names))

    await until(nobody_leads)
    holds(not as_slow_as_a_kill, "a successor waited for the lease of a leader that had resigned, ended or stopped")


@promise("election", "partition-quorum")
@pytest.mark.machines(3)
async def test_a_client_does_not_help_a_minority_to_a_leader(site):
    *majority, minority = hosts = await site.cluster(3)
    await site.client(minority.machine)
    await minority.do(program.stand, ["feed reader"], quorum=2)
    await leads(minority, ["feed reader"])
    await majority[0].do(program.stand, ["feed reader"], quorum=2)
    site.split(majority, [minority])
    await leads(majority[0], ["feed reader"])
    holds(not await doubly_led(hosts, ["feed reader"]), "both sides have a leader")


@promise("election", "tokens-quorum", "tokens")
@pytest.mark.machines(3)
async def test_tokens_grow_when_the_clocks_are_corrected(site):
    tokens = []
    for ahead_s in (600, 0):
        hosts = await site.cluster(3, ahead_s=ahead_s)
        await hosts[0].do(program.stand, NAMES, quorum=2)
        await hosts[0].do(program.stand, ["without a quorum"])
        tokens.append(await leads(hosts[0], [*NAMES, "without a quorum"]))
        await asyncio.gather(*(host.stop() for host in hosts))
    holds(grow(*tokens), f"the token {tokens[1][0]} follows {tokens[0][0]}")
