"""``flush`` returns once another member has each write of this node, or a later write of that key."""

import asyncio
import logging
from random import Random

import pytest

from barrel_p2p import MapClosed
from barrel_p2p.replication import receipts
from barrel_p2p.replication.ormap import ORMap
from barrel_p2p.testing.world import World
from harness.replication.orders import opener, orders, write_and_flush
from harness.samples import seeds
from harness.stories import story


def warnings_of(world):
    return [line.text for line in world.log if line.level >= logging.WARNING]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, for_release=50))
def test_a_member_has_what_was_flushed_under_random_faults(seed):
    """Each key has one writer, and its values grow. So a later write has a higher value, or is a removal."""
    rng = Random(seed)

    async def write(host, members):
        latest = {}
        for number in range(1, 40):
            changes = {(host.name, rng.randrange(8)): rng.choice([number, number, None]) for _ in range(3)}
            latest |= changes
            if await write_and_flush(host, changes, rng.choice([0.1, 2, 10])) is None:
                copies = [held[other] for other in members if other is not host]
                for key, value in latest.items():
                    assert any(copy.get(key) == value for copy in copies), (key, value)
            await asyncio.sleep(rng.uniform(0, 1))

    async def play(world):
        hosts = await world.cluster(7, active_size=3)
        members = hosts[-3:]
        writers = [*members[:2], await world.client(contact_nodes=[hosts[0].name])]
        for host in {*members, *writers}:
            held[host] = await host.run(orders, host)
        await asyncio.sleep(3)
        writing = asyncio.gather(*(write(host, members) for host in writers))
        while not writing.done():
            one, other = rng.sample([*hosts, writers[-1]], 2)
            rng.choice([world.heal, one.unplug, lambda: one.block(3), lambda: world.cut(one, other)])()  # noqa: B023
            await asyncio.sleep(rng.uniform(0, 4))
            one.plug_in()
        await writing
        world.heal()
        await asyncio.sleep(60)
        assert [await write_and_flush(host, {}) for host in writers] == [None] * 3

    held = {}
    World(seed).play(play)


@story
async def test_a_node_that_is_alone_learns_it_at_once_and_keeps_its_writes(world):
    alone = await world.start("alone")
    began = world.now
    assert await write_and_flush(alone, {}) is None
    assert await write_and_flush(alone, {1: "paid"}) == "no_holder"
    assert world.now - began < 0.1
    reader = await world.client(opener(), contact_nodes=[alone.name])
    await world.start("stranger", contact_nodes=[alone.name])
    await asyncio.sleep(2)
    assert dict(orders(reader)) == {1: "paid"}
    assert await write_and_flush(alone, {}) == "no_holder"
    await world.start("holder", opener(), contact_nodes=[alone.name])
    await asyncio.sleep(1)
    assert await write_and_flush(alone, {}) is None


@story
async def test_a_hung_holder_costs_one_wait_and_another_one_confirms(world):
    writer, *holders = await world.cluster(3, opener())
    await asyncio.sleep(2)
    for hung in holders:
        hung.block(8)
        assert await write_and_flush(writer, {1: hung.name}, 5) is None
        assert await write_and_flush(writer, {2: hung.name}, 0.5) is None
        await asyncio.sleep(15)
    for hung in holders:
        hung.block(8)
    assert await write_and_flush(writer, {3: "paid"}, 5) == "timeout"
    assert await write_and_flush(writer, {}) is None


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"validator": lambda value: len(value) < 9}, "invalid_value"),
        ({"max_value_bytes": 100}, "value_too_large"),
        ({"max_bytes": 5000}, "full"),
    ],
)
@story
async def test_a_refused_write_fails_each_flush_until_it_is_replaced(world, options, reason):
    holder = await world.start("holder", opener(**options))
    writer = await world.client(opener(), contact_nodes=[holder.name])
    assert await write_and_flush(writer, {1: "good", 2: "x" * 9000}) == "refused"
    assert await write_and_flush(writer, {3: "good"}) == "refused"
    assert orders(writer)[2] == "x" * 9000
    (warning,) = warnings_of(world)
    assert "the map orders has refused" in warning and reason in warning
    assert await write_and_flush(writer, {2: None}) is None
    assert dict(orders(holder)) == {1: "good", 3: "good"}


@pytest.mark.slow
@story
async def test_a_member_that_takes_the_write_outweighs_one_that_refuses_it(world):
    writer, *holders = await world.cluster(3)
    for number, holder in enumerate(holders):
        await holder.run(opener(validator=lambda value, number=number: value == number), holder.node)
    await asyncio.sleep(2)
    assert await write_and_flush(writer, {"one": 0, "other": 1}) is None


@story
async def test_closing_the_map_ends_a_flush(world):
    writer, holder = await world.cluster(2, opener())
    holder.block(8)
    flushing = write_and_flush(writer, {1: "paid"}, None)
    await asyncio.sleep(1)
    await writer.run(writer.node.maps.close, "orders")
    with pytest.raises(MapClosed):
        await asyncio.wait_for(flushing, 4)


@pytest.mark.slow
@story
async def test_the_work_follows_the_writes_and_not_the_map(world, monkeypatch):
    def counted(function):
        def count(*arguments):
            result = function(*arguments)
            looked_at.append(len(result))
            return result

        return count

    writer, holder = await world.cluster(2, opener())
    assert await write_and_flush(writer, dict.fromkeys(range(20_000), 1), 100) is None
    assert len(orders(holder)) == 20_000
    looked_at = []
    monkeypatch.setattr(ORMap, "entries_in", counted(ORMap.entries_in))
    monkeypatch.setattr(ORMap, "entries", None)
    monkeypatch.setattr(receipts, "entries_in", counted(receipts.entries_in))
    flushes = [write_and_flush(writer, {key: 2}) for key in range(10)]
    assert await asyncio.gather(*flushes) == [None] * 10
    assert sum(looked_at) < 1000


@pytest.mark.slow
@story
async def test_a_client_warns_of_writes_that_end_with_its_file(world):
    (member,) = await world.cluster(1)
    operator = await world.client(opener(persist=True), contact_nodes=[member.name])
    await asyncio.sleep(1)
    await operator.run(lambda: orders(operator).update(filter="new"))
    await operator.stop()
    (warning,) = warnings_of(world)
    assert "no other node has it open" in warning


@pytest.mark.parametrize("persist", [False, True])
@pytest.mark.parametrize("past", ["nothing", "a cluster"])
@story
async def test_a_client_without_contacts_warns_of_writes_that_end_with_it(world, past, persist):
    (member,) = await world.cluster(1, opener())
    operator = await world.client(opener(persist=persist))
    if past == "a cluster":
        await operator.run(lambda: operator.node.join(member.name))
        await member.stop()
    await asyncio.sleep(1)
    await operator.run(lambda: orders(operator).update(filter="new"))
    await operator.stop()
    (warning,) = warnings_of(world)
    assert "other nodes may lack entries of its map orders" in warning


@story
async def test_a_lone_member_that_writes_and_a_lone_client_that_reads_stop_in_silence(world):
    (member,) = await world.cluster(1, opener())
    operator = await world.client(opener())
    await member.run(lambda: orders(member).update(filter="new"))
    await member.stop()
    await operator.stop()
    assert warnings_of(world) == []
