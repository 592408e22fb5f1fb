"""A key adopts the record in the row that 0.3.0 gave it. That is the row of the same key with plain numbers."""

import asyncio
import datetime
import enum
import uuid

import pytest
from msgspec.structs import replace

from barrel_p2p import Entity, Refused, idempotency_key, method, sendable
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.record import Origin
from barrel_p2p.storage.contract import unavailable
from harness.logs import logged
from harness.storage.database import Database
from harness.storage.records import record_of, store_of
from harness.stories import story


@sendable("Former.Role")
class Role(enum.IntEnum):
    READ = 1


KEY, FORMER = ("ann", [Role.READ]), ("ann", [1])


class Note(Entity):
    kind = "note"
    runs: list = None

    async def init(self, key, state=None):
        self.text = state

    @method
    async def read(self):
        return self.text

    @method
    async def write(self, text):
        await self.save(text)

    @method(atomic=True)
    async def append(self, text):
        self.text = (self.text or "") + text
        await self.save(self.text)
        return self.text

    @method
    async def plan(self):
        await self.remind_after("send", 5)

    async def handle_reminder(self, name):
        self.runs.append((type(self.key[1][0]), idempotency_key()))
        if type(self.key[1][0]) is int:
            await self.save("reminded")
            raise Refused("not yet")


def start(world, name="host", store=None):
    return world.start(name, lambda node: node.entities.register(Note, store=store))


async def backdate(host, nonce=0):
    """Store the record of the plain key as an earlier release did. Only 0.4.0 gave reminders a nonce."""
    record = replace(await record_of(host, Note, FORMER), origin=Origin.UNKNOWN)
    record = record.map_reminders(lambda reminder: replace(reminder, nonce=nonce))
    store = store_of(host, Note)
    claim, _ = await host.run(store.take, Note.kind, Key(FORMER).row())
    await host.run(store.write, claim, record.encode())
    await host.restart()
    Note.runs.clear()


async def texts(host):
    stored = [await host.run(host.node.entities.state, Note, key) for key in (KEY, FORMER)]
    await host.restart()
    assert [await host.run(Note.ref(key).read) for key in (KEY, FORMER)] == stored
    return stored


@pytest.fixture(autouse=True)
def runs(monkeypatch):
    monkeypatch.setattr(Note, "runs", [])


@pytest.mark.slow
@story
async def test_a_record_of_this_release_is_not_adopted_even_from_a_backup(world, tmp_path):
    host = await start(world)
    await host.run(Note.ref(FORMER).write, "plain")
    await host.run(host.node.entities.backup, Note, tmp_path / "backup")
    other = await start(world, "other")
    await other.run(other.node.entities.restore, Note, tmp_path / "backup")
    for each in host, other:
        assert await texts(each) == [None, "plain"]
        assert not await each.run(each.node.entities.delete, Note, KEY)
        await each.run(Note.ref(KEY).write, "enum")
        assert await texts(each) == ["enum", "plain"]
    assert not logged(world, "0.3.0")


@story
async def test_the_two_forms_are_two_request_ids(world):
    host = await start(world)
    for id_, text in [(FORMER, "x"), (KEY, "xx")] * 2:
        assert await host.run(Note.ref("ann", request_id=id_).append, "x") == text
        await asyncio.sleep(2)
    assert not logged(world, "0.3.0")


@story
async def test_an_earlier_record_is_not_adopted_once_the_plain_key_has_saved(world):
    host = await start(world)
    await host.run(Note.ref(FORMER).write, "old")
    await backdate(host)
    await host.run(Note.ref(FORMER).write, "plain")
    assert await texts(host) == [None, "plain"]
    assert len(logged(world, "starts empty")) == 1


@pytest.mark.slow
@pytest.mark.parametrize("deletion", ["save", "delete", "delete before the first use"])
@story
async def test_adoption_and_deletion_spare_the_plain_key(world, deletion):
    host = await start(world)
    await host.run(Note.ref(FORMER).write, "old")
    await backdate(host)
    if deletion != "delete before the first use":
        assert await texts(host) == ["old", "old"]
        await host.run(Note.ref(KEY).write, "new")
    if deletion == "save":
        await host.run(Note.ref(KEY).write, None)
    else:
        assert await host.run(host.node.entities.delete, Note, KEY)
    assert await texts(host) == [None, "old"]
    assert len(logged(world, "adopts the record")) == 1


@pytest.mark.slow
@pytest.mark.parametrize("failing_write", [None, 1, 2])
@story
async def test_a_reminder_of_0_3_0_moves_with_its_idempotency_keys(world, monkeypatch, failing_write):
    write = Database.write
    writes = []

    async def fail_once(*arguments):
        writes.append(arguments)
        if len(writes) == failing_write:
            raise unavailable("the database restarts")
        await write(*arguments)

    host = await start(world, store=Database())
    await host.run(Note.ref(FORMER).plan)
    await backdate(host)
    await world.until(lambda: len(Note.runs) == 4)
    await asyncio.sleep(1)
    monkeypatch.setattr(Database, "write", fail_once)
    await host.run(Note.ref(KEY).read)
    await asyncio.sleep(60)
    _, key = Note.runs[0]
    assert Note.runs[4:] == [(Role, key)]
    assert await texts(host) == ["reminded", "reminded"]


@pytest.mark.slow
@story
async def test_a_later_reminder_stays_with_the_plain_key(world):
    host = await start(world)
    await host.run(Note.ref(FORMER).write, "old")
    await host.run(Note.ref(FORMER).plan)
    await backdate(host, nonce=7)
    await host.run(Note.ref(KEY).read)
    await asyncio.sleep(10)
    assert {kind for kind, _ in Note.runs} == {int}
    assert len(logged(world, "stay with the second: ['send']")) == 1


@pytest.mark.slow
@story
async def test_an_older_record_stays_and_does_not_replace_a_deleted_one(world, tmp_path):
    host = await start(world)
    await host.run(Note.ref(KEY).write, "new")
    await host.run(Note.ref(FORMER).write, "old")
    await backdate(host)
    await host.run(Note.ref(KEY).write, None)
    await host.run(host.node.entities.backup, Note, tmp_path / "backup")
    await host.restart()
    other = await start(world, "other")
    await other.run(other.node.entities.restore, Note, tmp_path / "backup")
    for each in host, other:
        assert [await each.run(Note.ref(key).read) for key in (KEY, FORMER)] == [None, "old"]


@story
async def test_other_keys_cost_no_further_read(world, monkeypatch):
    host = await start(world, store=Database())
    read, rows = Database.read, []
    monkeypatch.setattr(Database, "read", lambda store, kind, row: rows.append(row) or read(store, kind, row))
    for key in "ann", FORMER, ("ann", Role.READ), ["ann", Role.READ]:
        await host.run(Note.ref(key).read)
    assert not [row for row in rows if b"ann" in row]


@story
async def test_other_keys_store_no_origin(world):
    host = await start(world)
    for key in "ann", KEY, ("ann", 1), [], [256], [True], ["ann", 1], uuid.UUID(int=1), datetime.date(2020, 1, 1):
        await host.run(Note.ref(key).write, "text")
        record = await record_of(host, Note, key)
        assert record.encode() == record.state != b""
