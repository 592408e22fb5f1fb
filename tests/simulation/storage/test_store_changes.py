"""Hosts whose store is changed, on purpose or by mistake."""

import asyncio
from contextlib import closing

import pytest

from barrel_p2p import ConfigError, GenServer, StateUnavailable, call, entity
from barrel_p2p.disk.formats import Format
from barrel_p2p.entities.keys import Key
from harness.internals import kernel_of
from harness.logs import logged
from harness.storage.database import Database, IdentifiedDatabase
from harness.stories import story


class Cart(GenServer):
    async def init(self, key, state=None):
        self.items = state or []

    async def handle_call(self, item, from_):
        self.items.append(item)
        await self.save(self.items)
        return self.items


def shop(store=None):
    return lambda node: node.entities.register("cart", Cart, store=store)


def add(host, item, key="ann"):
    return host.run(call, entity("cart", key), item, 30)


@story
async def test_a_host_that_has_used_a_database_refuses_its_own_disk(world):
    old = await world.start("old", shop())
    await add(old, "outdated")
    await old.stop()
    await old.start(shop(Database({("cart", Key("ann").row()): (1, b"restored")})))
    new = await world.start("new", shop(Database()))
    for host in (old, new):
        await world.until(lambda host=host: host.node.ready)
        host.power_off()
        await host.start(lambda node: None)
        with pytest.raises(ConfigError, match=r"'cart'.*entity_store.*entities/cart\.store"):
            await host.run(shop(), host.node)
    await old.stop()
    old.disk.restore({name: data for name, data in old.disk.backup().items() if name != "entities/cart.store"})
    await old.start(shop())
    assert await add(old, "tea") == ["outdated", "tea"]


@pytest.mark.slow
@story
async def test_a_database_that_was_never_in_use_can_be_taken_back(world):
    unreachable = Database()
    unreachable.is_down = True
    *_, host = hosts = await world.cluster(3, shop())
    await world.until(lambda: all(host.node.ready for host in hosts))
    await add(host, "tea")
    for mistake in (unreachable, Database()):  # the other hosts keep to their disks
        await host.stop()
        await host.start(shop(mistake))
        await asyncio.sleep(20)
        assert not host.node.ready
    with pytest.raises(StateUnavailable, match="Give all hosts the same store"):
        await add(host, "lost", "ben")
    await host.stop()
    await host.start(shop())
    assert await add(host, "milk") == ["tea", "milk"]


@pytest.mark.slow
@story
async def test_a_host_that_may_only_read_is_not_ready_and_leaves_its_keys_to_others(world):
    good = Database()
    bad = Database(good.rows)
    bad.is_read_only = True
    first = await world.start("first", shop(good))
    second = await world.start("second", shop(bad), contact_nodes=(first.name,))
    await asyncio.sleep(10)
    assert first.node.ready and not second.node.ready
    assert await asyncio.gather(*(add(first, "tea", key) for key in range(12))) == [["tea"]] * 12
    bad.is_read_only = False
    await world.until(lambda: second.node.ready)


def delete(host, name):
    host.disk.restore({file: data for file, data in host.disk.backup().items() if not file.startswith(name)})


async def refuses(host, text):
    await asyncio.sleep(20)
    assert not host.node.ready
    with pytest.raises(StateUnavailable, match=text):
        await add(host, "lost")


async def all_ready(world, *hosts):
    await world.until(lambda: all(host.node.ready for host in hosts))


@pytest.mark.slow
@pytest.mark.parametrize("new_store", [Database, IdentifiedDatabase])
@story
async def test_states_on_disks_block_a_new_store_until_all_are_restored(world, tmp_path, new_store):
    keys, rows = range(40), {}
    first, *_ = hosts = await world.cluster(3, shop())
    await asyncio.gather(*(add(first, "tea", key) for key in keys[:-1]))
    await first.run(first.node.entities.backup, "cart", tmp_path / "early")
    await add(first, "tea", keys[-1])
    await first.run(first.node.entities.backup, "cart", tmp_path / "whole")
    for host in hosts:
        host.power_off()
    for host in hosts:
        await host.start(shop(new_store(rows)))
    hosts = [*hosts, await world.start("empty", shop(new_store(rows)), contact_nodes=(first.name,))]
    await first.run(first.node.entities.restore, "cart", tmp_path / "early")
    await refuses(first, "on (its )?disk")
    assert not any(host.node.ready for host in hosts)
    assert logged(world, f"barrel entities restore {first.name} cart FILE")
    await first.run(first.node.entities.restore, "cart", tmp_path / "whole")
    await all_ready(world, *hosts)
    assert await asyncio.gather(*(add(first, "milk", key) for key in keys)) == [["tea", "milk"]] * len(keys)


@pytest.mark.slow
@story
async def test_a_host_that_has_missed_the_move_stops_nobody_and_can_drop_its_states(world):
    late = await world.start("late", shop())
    await add(late, "outdated")
    await late.stop()
    rows = {}
    host = await world.start("host", shop(IdentifiedDatabase(rows)))
    await all_ready(world, host)
    await host.stop()
    await host.start(shop(IdentifiedDatabase(rows)))
    await late.start(shop(IdentifiedDatabase(rows)), contact_nodes=(host.name,))
    await asyncio.sleep(10)
    assert await asyncio.gather(*(add(host, "tea", key) for key in range(12))) == [["tea"]] * 12
    assert not late.node.ready
    await late.stop()
    delete(late, "entities/cart.db")
    await late.start(shop(IdentifiedDatabase(rows)))
    await all_ready(world, late)


@story
async def test_a_host_with_another_database_is_not_ready_and_leaves_its_keys_to_others(world):
    good, wrong = IdentifiedDatabase(), IdentifiedDatabase()
    first = await world.start("first", shop(good))
    await asyncio.gather(*(add(first, "tea", key) for key in range(12)))
    second = await world.start("second", shop(wrong), contact_nodes=(first.name,))
    await asyncio.sleep(10)
    assert await asyncio.gather(*(add(second, "milk", key) for key in range(12))) == [["tea", "milk"]] * 12
    assert first.node.ready and not second.node.ready
    assert logged(world, f"{second.name} has another database for 'cart' than {first.name}")
    await second.stop()
    await second.start(shop(IdentifiedDatabase(good.rows)))
    await all_ready(world, second)


@story
async def test_new_hosts_with_two_databases_never_use_both(world):
    """One may settle before it hears of the other. Otherwise both refuse."""
    hosts, databases = await world.cluster(2, lambda node: None), [IdentifiedDatabase(), IdentifiedDatabase()]
    for host, database in zip(hosts, databases, strict=True):
        await host.run(shop(database), host.node)
    await asyncio.sleep(20)
    calls = [add(host, "tea", f"{key} of {host.name}") for host in hosts for key in range(8)]
    errors = [each for each in await asyncio.gather(*calls, return_exceptions=True) if each != ["tea"]]
    used = [any(kind == "cart" and state for (kind, _), (_, state) in one.rows.items()) for one in databases]
    assert used == [host.node.ready for host in hosts] and not all(used)
    assert len(errors) == (0 if any(used) else len(calls))
    assert all(type(each) is StateUnavailable and "has another database" in str(each) for each in errors)
    assert logged(world, "has another database")


@story
async def test_a_host_remembers_its_database_until_the_mark_is_deleted(world, tmp_path):
    new = IdentifiedDatabase()
    host = await world.start("host", shop(IdentifiedDatabase()))
    await add(host, "tea")
    await all_ready(world, host)
    await host.run(host.node.entities.backup, "cart", tmp_path / "carts")
    await host.stop()
    await host.start(shop(new))
    await refuses(host, r"in another database.*delete entities/cart\.store")
    with pytest.raises(StateUnavailable, match="in another database"):
        await host.run(host.node.entities.backup, "cart", tmp_path / "carts")
    await host.stop()
    delete(host, "entities/cart.store")
    await host.start(shop(new))
    await host.run(host.node.entities.restore, "cart", tmp_path / "carts")
    assert await add(host, "milk") == ["tea", "milk"]


@pytest.mark.slow
@story
async def test_a_mark_without_an_identity_accepts_only_a_used_database_and_then_remembers_it(world):
    used, also_used = (IdentifiedDatabase({("cart", b"\0probe"): (1, None)}) for _ in range(2))
    host = await world.start("host", shop())
    await add(host, "outdated")
    with closing(kernel_of(host.node).disk.open("entities/cart.store", Format("marks", version=1))) as mark:
        mark.write([(b"kind", b"cart")])
    for store in (IdentifiedDatabase(), used, also_used):
        await host.stop()
        await host.start(shop(store))
        if store is used:
            await all_ready(world, host)
            assert await add(host, "tea") == ["tea"]
        else:
            await refuses(host, "in another database")
