"""A map holds bytes. No class of the program runs when a value is passed on, compared or stored."""

import asyncio
import re
from dataclasses import dataclass, field
from typing import Any, ClassVar

import pytest

from barrel_p2p import FlushError, sendable
from barrel_p2p.maps import disk
from barrel_p2p.maps.backup import MapBackup
from barrel_p2p.replication.columns import COLUMNS
from harness.logs import warnings_of
from harness.replication.old_nodes import make_old
from harness.replication.orders import opener, orders, write_and_flush
from harness.stories import story


class Counted:
    runs: ClassVar[list[str]] = []


def dump(value):
    Counted.runs.append("dump")
    return {}


def load(fields):
    Counted.runs.append("load")
    return Counted()


sendable("Bytes.Counted", dump=dump, load=load)(Counted)


@dataclass(frozen=True, slots=True)
class Rule:
    pattern: str
    compiled: Any = field(default=None, compare=False)


async def backup_of(host):
    async def program():
        return [entry async for entry in MapBackup(orders(host)).entries()]

    return await host.run(program)


@story
async def test_only_a_read_runs_a_class(world):
    first, second, third = await world.cluster(3, opener(persist=True))
    world.partition([third], [first, second])
    await first.run(orders(first).update, dict.fromkeys(range(300), (Counted(),)))
    Counted.runs.clear()
    assert await write_and_flush(first, {}) is None
    world.heal()
    await asyncio.sleep(60)
    await second.restart()
    late = await world.start("late", opener(persist=True), contact_nodes=[third.name])
    await asyncio.sleep(10)
    entries = await backup_of(late)
    await late.run(orders(late).clear)
    await late.run(MapBackup(orders(late)).restore, entries, overwrites=False)
    assert await late.run(MapBackup(orders(late)).restore, entries, overwrites=False) == (300, [])
    await asyncio.sleep(10)
    assert [len(orders(host)) for host in (first, second, third, late)] == [300] * 4
    assert not Counted.runs
    assert type(orders(second)[7][0]) is Counted and Counted.runs == ["load"]


@story
async def test_a_relayed_copy_runs_no_class(world):
    holder, relay = await world.cluster(2)
    late = await world.start("late", contact_nodes=[relay.name])
    await holder.run(lambda: orders(holder).update(key=Counted()))
    await asyncio.sleep(5)
    world.cut(holder, late)
    await asyncio.sleep(5)
    Counted.runs.clear()
    await late.run(lambda: orders(late).synced())
    assert "key" in orders(late) and not Counted.runs


@pytest.mark.parametrize("name", ["new", "old"])
@story
async def test_a_reader_that_changes_its_view_stops_no_replication(world, monkeypatch, name):
    make_old(monkeypatch)
    host = await world.start("host", opener(persist=True))
    await host.run(orders(host).update, rule=Rule("/admin"), text="x" * 5000, data=bytes(5000), empty="")
    expected = dict(orders(host))
    object.__setattr__(orders(host)["rule"], "compiled", re.compile("/admin"))
    await asyncio.sleep(65)
    messages = []
    world.links.tap = lambda _, __, data: messages.append(data)
    late = await world.start(name, opener(persist=True), contact_nodes=[host.name])
    await asyncio.sleep(5)
    assert dict(orders(late)) == expected and orders(late)["rule"].compiled is None
    assert len(await backup_of(host)) == 4 and not warnings_of(world)
    assert any(COLUMNS.encode() in data for data in messages) == (name == "new")


@pytest.mark.parametrize("is_alone", [False, True])
@story
async def test_any_exception_fails_its_pass_of_the_disk(world, monkeypatch, is_alone):
    def fail(entry, codec):
        raise ZeroDivisionError("no error of a disk")

    holder = await world.start("holder", opener(persist=True))
    writer = holder if is_alone else await world.start("writer", opener(), contact_nodes=[holder.name])
    await asyncio.sleep(5)
    with monkeypatch.context() as patch:
        patch.setattr(disk, "write_row", fail)
        if is_alone:
            with pytest.raises(ZeroDivisionError):
                await writer.run(orders(writer).update, key=1)
        else:
            await writer.run(orders(writer).update, key=1)
        with pytest.raises(FlushError, match="no error of a disk"):
            await writer.run(orders(writer).flush)
    await asyncio.sleep(30)
    assert await write_and_flush(writer, {}) is None
    world.partition([holder], [writer])
    holder.kill()
    await holder.start()
    assert dict(orders(holder)) == {"key": 1}


@story
async def test_an_update_that_fails_has_set_and_sent_the_earlier_keys(world):
    writer, reader = await world.cluster(2, opener(validator=lambda value: value != 250))
    with pytest.raises(ValueError, match="validator"):
        await writer.run(orders(writer).update, {key: key for key in range(300)})
    await asyncio.sleep(1)
    assert list(orders(writer)) == list(orders(reader)) == list(range(250))
    counts = ((0, orders(writer)[0] + 1) for _ in range(3))
    await writer.run(orders(writer).update, counts)
    assert orders(writer)[0] == 3, "a generator sees the earlier writes"
