"""One partition, as each feature sees it. They share a story because a partition takes long."""

from __future__ import annotations

import asyncio

import pytest

from guarantees import program
from guarantees.hosts import each, together, until
from guarantees.promises import promise
from guarantees.test_election import doubly_led, grow, leads, never_two_leaders
from harness.names import STATES, many

pytestmark = pytest.mark.slow

NAMES = many(17)
VOTED = [("voted", name) for name in NAMES[:4]]


@promise("election", "partition", "partition-quorum", "tokens", "token-after-partition")
@promise("placement", "changing-owner")
@promise("reminders", "split-cluster")
@promise("from-erlang", "token")
@promise("maps", "convergence")
@promise("pubsub", "at-most-once")
@pytest.mark.machines(3)
async def test_one_of_three_nodes_is_cut_off_and_comes_back(site):
    alone, *rest = hosts = await site.cluster(3, program.open_map)
    await each(hosts, program.hear_topic)
    await each(hosts, program.stand, NAMES)
    await alone.do(program.stand, VOTED, quorum=2)
    await alone.do(program.put, [(name, "before") for name in NAMES])
    voted, before = await leads(alone, VOTED), await leads(alone, NAMES)
    await rest[0].do(program.stand, VOTED, quorum=2)

    async def all_have(expected):
        return all(copy == expected for copy in await each(hosts, program.contents))

    # The reminders wait for a listener. They have spread when the write that follows them has.
    await alone.do(program.remind_all, NAMES, 0)
    await alone.do(program.put, [("reminders", "set")])
    await until(lambda: all_have({**dict.fromkeys(NAMES, "before"), "reminders": "set"}))
    await each(hosts, program.publish_steadily, 20, 0.01)
    site.split([alone], rest)
    await each(hosts, program.hear_reminders)

    for host in hosts:
        await host.do(program.publish, [(host.name, "during")])
    await alone.do(program.put, [(name, STATES["record"]) for name in NAMES[:6]])
    await asyncio.sleep(0.005)  # The writes of two sides have no order within one millisecond.
    await rest[0].do(program.put, [(name, STATES["blob"]) for name in NAMES[3:9]])
    await rest[1].do(program.remove, NAMES[9:])
    async with never_two_leaders(hosts, VOTED):
        assert grow(voted, await leads(rest[0], VOTED))
    assert not any(await alone.do(program.fences, VOTED))
    apart = await leads(rest[0], NAMES)
    assert await doubly_led(hosts, NAMES) == NAMES and not await doubly_led(rest, NAMES)

    await together([alone])
    await together(rest)
    assert set(await alone.do(program.places, NAMES)) == {alone.name}
    assert set(await rest[0].do(program.places, NAMES)) == {host.name for host in rest}

    def fired(side):
        return {key: token for host in side for key, _, token in host.heard["reminder"]}

    await until(lambda: len(fired([alone])) == len(fired(rest)) == len(NAMES))
    assert fired([alone]) == fired(rest)

    site.heal()
    await together(hosts)
    merged = {**dict.fromkeys(NAMES[:3], STATES["record"]), **dict.fromkeys(NAMES[3:9], STATES["blob"])}
    await until(lambda: all_have({**merged, "reminders": "set"}), 50)

    async def one_leader():
        return not await doubly_led(hosts, NAMES)

    await until(one_leader)
    for name in NAMES:
        await alone.do("election.resign", name)
    await alone.do(program.stand, NAMES)

    async def token_is_greatest():
        return grow(before, apart, await leads(alone, NAMES))

    await until(token_is_greatest)
    for host in hosts:
        assert len(host.firsts("message")) == len(set(host.firsts("message"))) > 20
