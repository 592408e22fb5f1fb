"""Hosts whose store is changed, on purpose or by mistake."""

import asyncio

import pytest

from barrel_p2p import ConfigError, GenServer, StateUnavailable, call, entity
from harness.storage.database import Database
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
    await old.start(shop(Database()))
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
