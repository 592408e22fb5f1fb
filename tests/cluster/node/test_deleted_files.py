"""A node whose files are gone confirms no write, isn't ready, and says why."""

import asyncio
import shutil

import pytest

from barrel_p2p import BarrelError, Entity, StoreError, method
from barrel_p2p.disk.disk import IDLE_POLLS, LocalDisk
from barrel_p2p.disk.formats import Format
from harness.internals import kernel_of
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


@pytest.mark.parametrize("write", ["map", "reminder", "state", "new map"])
async def test_the_first_write_after_a_pause_needs_no_poll_to_notice(cluster, tmp_path, monkeypatch, write):
    monkeypatch.setattr("barrel_p2p.disk.disk.IDLE_POLLS", 10**9)
    alice = await cluster.node("alice")
    alice.entities.register(Cart)
    cart = Cart.ref("ann", node=alice)
    await cart.put(["tea"])
    prices = alice.maps.open("prices", persist=True)
    await until(lambda: kernel_of(alice).disk._presence.is_stale)
    (tmp_path / "alice" / "maps" / "prices.db").unlink()
    with pytest.raises(BarrelError, match="was deleted"):
        match write:
            case "map":
                prices["tea"] = 3
            case "reminder":
                await alice.reminders.remind_after("invoice 17", 60)
            case "state":
                await cart.put(["tea", "milk"])
            case "new map":
                alice.maps.open("stock", persist=True)
    await until(lambda: not alice.ready)


@pytest.mark.parametrize(("load", "checks"), [("idle", 2), ("writes", 2 * IDLE_POLLS), ("full", 2 * IDLE_POLLS)])
async def test_only_writes_and_a_full_disk_need_each_poll(tmp_path, monkeypatch, load, checks):
    disk = LocalDisk(tmp_path)
    store = disk.open("a.db", Format("maps", version=1))
    made, intervals = [], asyncio.Queue()
    monkeypatch.setattr(disk, "_check", lambda: made.append(True))
    monkeypatch.setattr(disk, "watch", intervals.put_nowait)
    if load == "full":
        disk._reserve.spend()
    for _ in range(2 * IDLE_POLLS):
        if load == "writes":
            store.write([(b"tea", b"3")])
        disk._poll(print)
        await intervals.get()
    store.close()
    await disk.close()
    assert len(made) == checks
