"""Hosts whose store is a real PostgreSQL."""

import pytest

from barrel_p2p import ConfigError, GenServer, call, entity
from barrel_p2p.entities.record import store as store_module
from barrel_p2p.storage.postgres import PostgresStore
from harness.storage.postgres import USER, Postgres
from harness.storage.relay import Relay
from harness.waiting import until

pytestmark = pytest.mark.slow


class Cart(GenServer):
    async def init(self, key, state=None):
        self.items = state or []

    async def handle_call(self, item, from_):
        self.items.append(item)
        await self.save(self.items)
        await self.remind_after("expire", 3600)
        return self.items

    async def handle_reminder(self, name):
        pass


async def test_a_host_is_ready_only_when_its_database_has_answered(cluster):
    with Postgres() as server:
        url = server.new_schema()
        server.stop()
        node = await cluster.node("shop")
        node.entities.register("cart", Cart, store=url)
        await until(lambda: node.entities.owner("cart", "ann") == node.name)
        assert not node.ready
        server.start()
        await until(lambda: node.ready, 60)


async def test_a_host_is_ready_only_when_it_may_write_and_then_insists_on_its_database(cluster, caplog):
    with Postgres() as server:
        url = server.new_schema()
        table = f"{url.rpartition('=')[2]}.barrel_entities"
        maker = PostgresStore(url)
        await maker.read("cart", b"ann")
        await maker.close()
        server.sql(f"REVOKE UPDATE ON {table} FROM {USER}")
        node = await cluster.node("shop")
        node.entities.register("cart", Cart, store=url)
        await until(lambda: node.ready or "permission denied" in caplog.text, 60)
        assert not node.ready
        server.sql(f"GRANT UPDATE ON {table} TO {USER}")
        await until(lambda: node.ready, 60)
        assert [key async for key in node.entities.keys("cart")] == []
        await node.stop()
    node = await cluster.node("shop")
    with pytest.raises(ConfigError, match="entity_store"):
        node.entities.register("cart", Cart)


async def test_states_move_from_the_disk_to_a_database_as_the_error_says(cluster, caplog, tmp_path):
    node = await cluster.node("shop")
    node.entities.register("cart", Cart)
    await call(entity("cart", "ann"), "tea", 30, node=node)
    await node.entities.backup("cart", tmp_path / "carts")
    await node.stop()
    with Postgres() as server:
        node = await cluster.node("shop")
        node.entities.register("cart", Cart, store=server.new_schema())
        await until(lambda: "barrel entities restore" in caplog.text, 60)
        assert not node.ready
        await node.entities.restore("cart", tmp_path / "carts", overwrite=True)
        await until(lambda: node.ready, 60)
        assert await call(entity("cart", "ann"), "milk", 30, node=node) == ["tea", "milk"]
        await node.stop()
        node = await cluster.node("shop")
        node.entities.register("cart", Cart, store=server.new_schema())
        await until(lambda: "in another database" in caplog.text, 60)
        assert not node.ready
        await node.stop()


async def test_hosts_erase_deleted_keys_from_the_database(cluster, monkeypatch):
    monkeypatch.setattr(store_module, "FIRST_COLLECTION_S", 0.0)
    monkeypatch.setattr(store_module, "COLLECTION_S", 0.05)
    with Postgres() as server:
        url = server.new_schema()
        rows = f"SELECT count(*) FROM {url.rpartition('=')[2]}.barrel_entities WHERE kind = 'cart' AND key LIKE '%ann%'"
        node = await cluster.node("shop")
        node.entities.register("cart", Cart, store=url)
        assert await call(entity("cart", "ann"), "tea", 30, node=node) == ["tea"]
        assert int(server.sql(rows)) == 1
        await node.entities.delete("cart", "ann", reminders=True)
        await until(lambda: int(server.sql(rows)) == 0, 60)
        assert await call(entity("cart", "ann"), "milk", 30, node=node) == ["milk"]
        await node.stop()


@pytest.mark.parametrize("parameter", ["dbname=shop1", "search_path=staging,public"])
async def test_misplaced_tables_serve_only_the_cluster_that_has_used_them(cluster, caplog, parameter):
    async def host(name, url):
        node = await cluster.node(name)
        node.entities.register("cart", Cart, store=url)
        return node

    with Postgres() as server:
        url, _ = server.new_database(), server.new_database()
        server.sql(f"CREATE SCHEMA staging AUTHORIZATION {USER}", "shop0")
        live = await host("live", url)
        await call(entity("cart", "ann"), "tea", 30, node=live)
        await until(lambda: live.ready, 60)
        await live.stop()
        live = await host("live", f"{url}?{parameter}")
        assert await call(entity("cart", "ann"), "milk", 30, node=live) == ["tea", "milk"]
        assert "psql would make them elsewhere" in caplog.text
        other = await host("other", f"{url}?{parameter}")
        await until(lambda: "may belong to another cluster" in caplog.text, 60)
        assert not other.ready
        await other.join(live.name)
        await until(lambda: other.ready, 60)
        for node in other, live:
            await node.stop()
        server.sql("COMMENT ON TABLE barrel_entities IS NULL", "shop0")  # as 0.3.0 has made them
        new = await host("new", f"{url}?{parameter}")  # as in a container without a volume
        assert await call(entity("cart", "ann"), "jam", 30, node=new) == ["tea", "milk", "jam"]
        await new.stop()


async def test_a_host_looks_at_the_old_place_of_its_url_only_once(cluster):
    async def add(item):
        node = await cluster.node("shop")
        node.entities.register("cart", Cart, store=url)
        items = await call(entity("cart", "ann"), item, 30, node=node)
        await until(lambda: node.ready, 60)
        await node.stop()
        return items

    with Postgres() as server:
        database = server.new_database()
        async with Relay(server.port) as old_place:
            url = database.replace(f":{server.port}/", f":{old_place.port}/") + f"?port={server.port}"
            assert await add("tea") == ["tea"]
        assert await add("jam") == ["tea", "jam"]
