"""A host of the embedded store survives whatever another member sends, and keeps little of it."""

import asyncio
from functools import cache

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from barrel_p2p.storage.contract import MAX_KEY, MAX_STATE
from barrel_p2p.storage.embedded import versions, wire
from barrel_p2p.storage.embedded.roster.machine import MAX_HELD
from barrel_p2p.storage.embedded.roster.messages import Accept, Hello, Prepare, Status, Vote
from barrel_p2p.storage.embedded.roster.roster import Roster, Voter, Voters
from barrel_p2p.storage.embedded.service import EmbeddedStore
from barrel_p2p.testing.world import World
from harness.internals import service_of
from harness.storage.histories import KIND, app, is_settled

pytestmark = pytest.mark.slow

ANN = b"\x07ann"


def member(host):
    return service_of(host.node, EmbeddedStore).kinds[KIND].driver


async def two_hosts(world):
    hosts = await world.cluster(2, app)
    await world.until(lambda: is_settled(hosts))
    return hosts


@cache
def real_roster():
    """The same seed gives the same roster, so messages can name its step and its disks."""

    async def story(world):
        return member((await two_hosts(world))[0]).machine.roster

    return World().play(story)


def messages():
    real = real_roster()
    numbers = st.sampled_from([0, 1, 2, real.number + 1, 1 << 62])
    disks = st.sampled_from([*sorted(real.present.voter_ids()), 0, 1 << 62])
    steps = st.just(real.step) | st.tuples(st.just(real.id), numbers)
    names = st.sampled_from([*(voter.name for voter in real.voters()), "", "\0@\n"])
    members = st.lists(st.builds(Voter, disks, names), min_size=1, max_size=3).map(tuple)
    voters = st.just(real.present) | st.builds(Voters, members, st.sampled_from([1, 2, 5]))
    ids, donors = st.sampled_from([real.id, 1]), st.lists(disks, max_size=2).map(tuple)
    rosters = st.just(real) | st.builds(Roster, ids, numbers, numbers, ids, numbers, voters, st.none() | voters, donors)
    flags, catch_ups = st.booleans(), st.sampled_from(["busy", "stuck", "done"])
    statuses = st.builds(Status, disks, st.none() | rosters, *[flags] * 7, st.sampled_from([1, 5, 512]), catch_ups)
    keys, data = st.sampled_from([ANN, b"\0", b"\xff" * 40]), st.binary(max_size=30)
    marks = st.builds(versions.version, numbers, numbers, ids) | st.just(b"\xff" * versions.SIZE)
    requests = st.one_of(
        st.builds(wire.Get, keys, marks),
        st.builds(wire.Promise, keys, numbers, marks),
        st.builds(wire.Write, keys, marks, data, data),
        st.builds(wire.Check, keys, numbers),
        st.builds(wire.List, data, data),
        st.builds(wire.Copy, st.lists(keys, min_size=1, max_size=3)),
    )
    rows = st.lists(st.builds(wire.Row, keys, numbers, marks, data, numbers, st.none() | data, flags), max_size=2)
    replies = st.builds(wire.Reply, flags, rows.map(tuple), st.none() | names)
    return st.one_of(
        st.builds(Hello, statuses, flags, flags),
        st.builds(Prepare, steps, numbers),
        st.builds(Accept, steps, numbers, rosters),
        st.builds(Vote, steps, numbers, disks, flags, numbers, numbers, st.none() | rosters),
        st.builds(wire.Requests, steps, disks, st.lists(st.tuples(numbers, requests), max_size=4)),
        st.builds(wire.Replies, disks, flags, st.lists(st.tuples(numbers, replies), max_size=2)),
        st.builds(wire.Known, st.lists(names, max_size=2).map(tuple)),
        st.just(wire.Inquiry()),
    )


def mutated(message, change):
    encoded = bytearray(wire.encode(message))
    if change is not None:
        start, length, new = change
        start %= len(encoded)
        encoded[start : start + length] = new
    return bytes(encoded)


CHANGES = st.none() | st.tuples(st.integers(0, 300), st.integers(0, 2), st.binary(max_size=2))
ENCODED = st.builds(mutated, st.deferred(messages), CHANGES)


@pytest.mark.costly
@settings(max_examples=settings().max_examples // 3)
@given(st.lists(st.tuples(ENCODED, st.sampled_from([0, 0, 0.1])), min_size=8, max_size=16))
def test_no_message_of_a_member_raises_an_error(script):
    async def story(world):
        sender, host = await two_hosts(world)
        assert member(host).machine.roster == real_roster()
        for data, pause in script:
            await sender.run(member(sender).context.send, host.name, wire.SERVICE, (KIND, data))
            await asyncio.sleep(pause)
        await asyncio.sleep(2)
        assert host.running
        assert [line for line in world.log if "internal error" in str(line)] == []

    World().play(story)


@pytest.mark.parametrize("flood", ["votes", "writes", "keys"])
def test_little_waits_for_a_slow_disk(flood):
    async def story(world):
        sender, host = await two_hosts(world)
        machine, large = member(host).machine, bytes(MAX_STATE)
        write = wire.Write(ANN, versions.version(1, 1, machine.roster.id), b"", large)
        request = write if flood == "writes" else wire.Copy([large[:MAX_KEY]] * wire.PAGE)
        host.disk.delay = 60
        for number in range(MAX_HELD + 50 if flood == "votes" else 200):
            step = machine.roster.step
            requests = wire.Requests(step, machine.record.voter_id, [(number, request)])
            await host.run(member(host).heard, sender.name, 1, Prepare(step, number) if flood == "votes" else requests)
        waiting = len(member(host).file._queue.orders), len(machine._held), len(machine._written)
        host.kill()
        return waiting

    orders, votes, records = World().play(story)
    assert orders + votes > 0
    assert orders <= 130 and votes <= MAX_HELD and records <= MAX_HELD + 1
