"""The reminders of 0.2.0 move into their records once. ``tests/upgrade`` has the real release."""

import asyncio

import pytest

from barrel_p2p import Entity, method
from barrel_p2p.cluster.reminders.copy import Copy
from barrel_p2p.entities.keys import Key
from barrel_p2p.migrations.entity_reminders import ENTITY, ReminderMigration, ledger_kind
from harness.internals import kernel_of, service_behind
from harness.storage.database import Database
from harness.stories import story

either_store = pytest.mark.parametrize("make_store", [lambda: None, Database], ids=["embedded", "database"])


class Bell(Entity):
    kind = "bell"
    idle_timeout = 3
    rung: list

    async def init(self, key):
        pass

    @method
    async def plan(self, name, seconds):
        await self.remind_after(name, seconds)

    @method
    async def cancel(self, name):
        await self.cancel_reminder(name)

    async def handle_reminder(self, name):
        self.rung.append(self.key)


@pytest.fixture
def rung(monkeypatch):
    monkeypatch.setattr(Bell, "rung", [], raising=False)
    return Bell.rung


async def set_in_ledger(node, store, key, name, seconds):
    at_ms = kernel_of(node).wall_ms() + 1000 * seconds
    if store is not None:
        claim, _ = await store.take(ledger_kind("bell"), Key(key).row())
        await store.write(claim, kernel_of(node).codec.encode_stored((key, {name: at_ms})))
    return at_ms


async def set_as_0_2_0(node, store, key, name, seconds):
    at_ms = await set_in_ledger(node, store, key, name, seconds)
    await service_behind(node.reminders).put((ENTITY + "bell", key, name), at_ms, at_ms)


def migration_of(host):
    return service_behind(host.node.entities).hosts["bell"].migration


async def register(hosts, store):
    for host in hosts:
        await host.run(host.node.entities.register, Bell, store=store)


@pytest.mark.slow
@either_store
@pytest.mark.parametrize("is_killed", [False, True])
@story
async def test_reminders_move_from_the_table_into_the_records(world, rung, make_store, is_killed):
    store = make_store()
    hosts = caller, _, third = await world.cluster(3)
    table = service_behind(caller.node.reminders).copy
    for key in range(40):
        await caller.run(set_as_0_2_0, caller.node, store, key, "ring", key and 60 + key)
    await asyncio.sleep(1)
    await register(hosts, store)
    await caller.run(Bell.ref(39, timeout=30).cancel, "ring")
    if is_killed:
        third.kill()
    await caller.run(Bell.ref(38, timeout=30).cancel, "ring")
    await world.until(lambda: not table.entries(), 30)
    await asyncio.sleep(110)
    assert sorted(rung) == list(range(38))
    assert not migration_of(caller).is_pending


@story
async def test_the_ledger_alone_is_enough(world, rung):
    """Hosts with a named store may have lost their disks."""
    (host,) = await world.cluster(1)
    store = Database()
    await host.run(set_in_ledger, host.node, store, "ann", "ring", 10)
    await register([host], store)
    await asyncio.sleep(60)
    assert rung == ["ann"]


@pytest.mark.slow
@story
async def test_the_reminders_of_a_host_that_returns_late_still_move(world, rung):
    late = await world.start("late")
    await late.run(set_as_0_2_0, late.node, None, "ann", "ring", 10)
    await late.stop()
    hosts = await world.cluster(3, lambda node: node.entities.register(Bell))
    await asyncio.sleep(600)
    assert not rung and not any(migration_of(host).is_pending for host in hosts)
    await late.start(contact_nodes=[hosts[0].name])
    await asyncio.sleep(60)
    assert rung == ["ann"] and not any(migration_of(host).is_pending for host in hosts)


@either_store
@story
async def test_a_finished_migration_costs_no_timer_and_no_request(world, rung, make_store, monkeypatch):
    store = make_store()
    (host,) = await world.cluster(1)
    await host.run(set_as_0_2_0, host.node, store, "ann", "ring", 10)
    await register([host], store)
    await world.until(lambda: rung and not migration_of(host).is_pending, 60)
    await asyncio.sleep(10)
    assert migration_of(host)._task.done()
    for name in "move", "times":
        monkeypatch.delattr(ReminderMigration, name)
    ben = Bell.ref("ben")
    await host.run(ben.plan, "cancelled", 5)
    await host.run(ben.plan, "ring", 5)
    await host.run(ben.cancel, "cancelled")
    await asyncio.sleep(60)
    assert rung == ["ann", "ben"]


@story
async def test_the_reminders_of_one_key_are_found_without_a_walk_through_the_table(world, monkeypatch):
    class Deaf(Entity):  # Its hosts can't run reminders, so they move none.
        kind = "bell"

    (host,) = await world.cluster(1, lambda node: node.entities.register(Deaf))
    for key, name in [("ann", "mail"), ("ben", "other")]:
        await host.run(set_as_0_2_0, host.node, None, key, name, 1000)
    for _ in range(2):  # The second time, the table comes from the disk.
        with monkeypatch.context() as patch:
            patch.delattr(Copy, "entries")
            assert list(await host.run(migration_of(host).times, Key("ann"))) == ["mail"]
        await asyncio.sleep(1)
        host.kill()
        await host.start()
