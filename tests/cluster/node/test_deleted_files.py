"""A node whose files are gone confirms no write, isn't ready, and says why."""

import shutil

import pytest

from barrel_p2p import BarrelError, Entity, StoreError, method
from harness.waiting import until

pytestmark = pytest.mark.unix("Windows doesn't let anybody delete an open file")


class Cart(Entity):
    kind = "cart"

    async def init(self, key, state=None):
        self.items = state

    @method
    async def put(self, items):
        await self.save(items)


@pytest.fixture(autouse=True)
def frequent_polls(monkeypatch):
    monkeypatch.setattr("barrel_p2p.disk.disk.WATCH_S", 0.02)


@pytest.mark.slow
@pytest.mark.parametrize("folder", ["alice", "alice/entities", "alice/maps"])
async def test_no_write_is_confirmed_after_files_were_deleted(cluster, tmp_path, caplog, folder):
    alice = await cluster.node("alice")
    alice.entities.register(Cart)
    cart = Cart.ref("ann", node=alice)
    await cart.put(["tea"])
    prices = alice.maps.open("prices", persist=True)
    shutil.rmtree(tmp_path / folder)
    await until(lambda: not alice.ready)
    assert f"confirms no more writes: {tmp_path / folder}" in caplog.text
    with pytest.raises(StoreError, match="was deleted"):
        prices["tea"] = 3
    with pytest.raises(StoreError, match="was deleted"):
        await alice.reminders.remind_after("invoice 17", 60)
    with pytest.raises(BarrelError, match="was deleted"):
        await cart.put(["tea", "milk"])


async def test_the_log_of_a_file_counts_too(cluster, tmp_path):
    alice = await cluster.node("alice")
    prices = alice.maps.open("prices", persist=True)
    (tmp_path / "alice" / "maps" / "prices.db-wal").unlink()
    await until(lambda: not alice.ready)
    with pytest.raises(StoreError, match=r"prices\.db-wal was deleted"):
        prices["tea"] = 3


async def test_a_node_goes_on_when_its_directory_is_back_and_may_delete_files_itself(cluster, tmp_path):
    alice = await cluster.node("alice")
    prices = alice.maps.open("prices", persist=True)
    alice.maps.open("old", persist=True)
    alice.maps.delete("old")
    (tmp_path / "alice").rename(tmp_path / "moved")
    await until(lambda: not alice.ready)
    (tmp_path / "moved").rename(tmp_path / "alice")
    await until(lambda: alice.ready)
    prices["tea"] = 3
