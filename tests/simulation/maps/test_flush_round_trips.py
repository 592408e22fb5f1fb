"""What a ``flush`` asks a member, and how long it waits for the answer."""

import asyncio
from functools import partial

import pytest

from barrel_p2p.distribution.pings import Pings
from barrel_p2p.maps.file_checks import FileChecks
from barrel_p2p.replication.driver import ReplicaDriver
from harness.replication.orders import opener, orders, write_and_flush
from harness.stories import story


def count_round_trips(monkeypatch):
    """Return a list that gets the name of each question that a node asks and then awaits."""

    def note(cls, name):
        def noting(*arguments, **keywords):
            asked.append(name)
            return method(*arguments, **keywords)

        method = getattr(cls, name)
        monkeypatch.setattr(cls, name, noting)

    asked = []
    note(FileChecks, "ask")
    note(Pings, "for_service")
    note(ReplicaDriver, "pull")
    return asked


@story
async def test_a_neighbour_confirms_a_write_in_one_round_trip_and_a_removal_in_two(world, monkeypatch):
    writer, holder = await world.cluster(2, opener())
    await asyncio.sleep(5)
    asked = count_round_trips(monkeypatch)
    assert await write_and_flush(writer, {1: "paid"}) is None
    assert (asked, dict(orders(holder))) == (["ask"], {1: "paid"})
    asked.clear()
    assert await write_and_flush(writer, {1: None}) is None
    assert (asked, dict(orders(holder))) == (["for_service", "ask"], {})


@story
async def test_a_late_broadcast_costs_a_second_comparison_and_no_copy(world, monkeypatch):
    writer, holder = await world.cluster(2, opener())
    await asyncio.sleep(5)
    late = []
    receive, check = ReplicaDriver._arrived, FileChecks._check

    def receive_late(replica, channel, message, event):
        if message[0] == "delta":
            late.append(partial(receive, replica, channel, message, event))
        else:
            receive(replica, channel, message, event)

    def check_and_receive(files, name):
        answer = check(files, name)
        while late:
            late.pop()()
        return answer

    monkeypatch.setattr(ReplicaDriver, "_arrived", receive_late)
    monkeypatch.setattr(FileChecks, "_check", check_and_receive)
    asked = count_round_trips(monkeypatch)
    assert await write_and_flush(writer, {1: "paid"}) is None
    assert (asked, dict(orders(holder))) == (["ask", "ask"], {1: "paid"})


@story
async def test_a_lost_connection_ends_the_wait_for_its_member(world):
    writer, *holders = await world.cluster(3, opener())
    await asyncio.sleep(5)
    assert await write_and_flush(writer, {1: "paid"}) is None
    first = next(host for host in holders if host.name == orders(writer)._flushing.member)
    first.block(8)
    flushing = write_and_flush(writer, {2: "paid"}, 1)
    await asyncio.sleep(0.1)
    await writer.run(writer.node.disconnect, first.name)
    assert await flushing is None


@pytest.mark.slow
@story
async def test_an_answer_counts_that_has_arrived_during_a_pause_of_the_writer(world, monkeypatch):
    writer, holder = await world.cluster(2, opener())
    await asyncio.sleep(5)
    asked = count_round_trips(monkeypatch)
    holder.block(0.2)
    flushing = write_and_flush(writer, {1: "paid"})
    await asyncio.sleep(0.1)
    writer.block(4)
    assert await flushing is None
    assert asked.count("ask") == 1
