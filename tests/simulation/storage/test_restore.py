"""A restore stores all states before any of its reminders runs, and each reminder runs once."""

import asyncio

import pytest

from barrel_p2p import Entity, GenServer, StateUnavailable, method
from barrel_p2p.entities.admin import replacing
from barrel_p2p.entities.admin.service import AT_ONCE
from barrel_p2p.storage.contract import unavailable
from harness.storage.database import Database
from harness.stories import story

pytestmark = pytest.mark.slow

KEYS = range(2 * AT_ONCE + 6)


class Account(Entity):
    """No method is atomic, so a reminder or a call that runs twice shows in the balances."""

    kind = "account"

    async def init(self, key, state=None):
        self.balance = state or 0

    @method
    async def open(self):
        await self.add(100)
        await self.remind_after("pay", 30, payload=self.key + 1)

    @method
    async def add(self, amount):
        self.balance += amount
        await self.save(self.balance)
        await asyncio.sleep(0.5)

    async def handle_reminder(self, name, payee):
        if payee % 2:
            await Account.ref(payee, timeout=30).add(10)
        await self.add(1)


async def back_up_overdue_reminders(world, file):
    host = await world.start("former", lambda node: node.entities.register(Account))
    await asyncio.gather(*(host.run(Account.ref(key, timeout=30).open) for key in KEYS))
    await host.run(host.node.entities.backup, Account, file)
    await host.stop()
    await asyncio.sleep(60)


async def balances(host):
    await asyncio.sleep(20)
    return [await host.run(host.node.entities.state, "account", key) for key in KEYS]


PAID = [111 if key % 2 else 101 for key in KEYS]


@pytest.mark.parametrize("make_store", [lambda: None, Database], ids=["embedded", "database"])
@story
async def test_reminders_run_once_and_find_all_states(world, tmp_path, make_store):
    await back_up_overdue_reminders(world, tmp_path / "backup")
    store = make_store()
    host, *_ = await world.cluster(3, lambda node: node.entities.register(Account, store=store))
    await host.run(host.node.entities.restore, Account, tmp_path / "backup", overwrite=True)
    assert await balances(host) == PAID


@pytest.mark.parametrize("overwrite", [False, True])
@story
async def test_the_reminders_of_a_failed_restore_wait_for_the_next_one(world, tmp_path, monkeypatch, overwrite):
    await back_up_overdue_reminders(world, tmp_path / "backup")
    (host,) = await world.cluster(1, lambda node: node.entities.register(Account))
    replace = replacing._write

    async def fail_halfway(store, kind, row, change, **options):
        if row[0] >= 128:
            raise unavailable("the store is away")
        return await replace(store, kind, row, change, **options)

    with monkeypatch.context() as patch, pytest.raises(StateUnavailable):
        patch.setattr(replacing, "_write", fail_halfway)
        await host.run(host.node.entities.restore, Account, tmp_path / "backup")
    await host.restart()
    assert set(await balances(host)) == {100, None}
    await host.run(host.node.entities.restore, Account, tmp_path / "backup", overwrite=overwrite)
    assert await balances(host) == PAID


@story
async def test_hosts_without_the_program_leave_the_reminders_to_it(world, tmp_path):
    await back_up_overdue_reminders(world, tmp_path / "backup")
    (host,) = await world.cluster(1, lambda node: node.entities.register("account", GenServer))
    await host.run(host.node.entities.restore, "account", tmp_path / "backup")
    assert set(await balances(host)) == {100}
    await host.stop()
    await host.start(lambda node: node.entities.register(Account))
    assert await balances(host) == PAID
