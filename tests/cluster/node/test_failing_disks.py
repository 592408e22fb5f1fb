"""Real file systems with real failures. Each story runs in a mount namespace, on an image of its own."""

import asyncio
import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from barrel_p2p import BarrelError, ConfigError, Entity, Node, StoreError, method
from barrel_p2p.auth.keys import TrustStore
from barrel_p2p.disk.checkpoints import Checkpoints
from barrel_p2p.disk.files import flush_path
from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.store import Store
from barrel_p2p.term.types import Atom
from harness import needs
from harness.net.wire import skip_without_namespaces

pytestmark = pytest.mark.slow

FORMAT = Format("prices", 1)
DATA = b"tea" * 2000


class Cart(Entity):
    kind = "cart"

    async def init(self, key, state=None):
        self.items = state

    @method
    async def put(self, items):
        await self.save(items)

    @method
    async def get(self):
        return self.items


def run(command):
    subprocess.run(command, shell=True, check=True, stdout=subprocess.DEVNULL)


def node(disk="disk"):
    return Node("a@127.0.0.1", cookie="secret", data_dir=f"{disk}/a", listen_port=0, lease_ms=1000)


def fill(path):
    with open(path, "wb", 0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(4096))


# --- a thin volume, whose unused blocks lack their room ---------------------------------------------------------------


def mount_thin_volume():
    run("mkdir pool disk after && mount -t tmpfs -o size=56m tmpfs pool && truncate -s 48M pool/image")
    run("mkfs.ext4 -q -b 4096 pool/image && fallocate -l 48M pool/image")
    run("mount -o loop,noinit_itable pool/image disk && fstrim disk")


@contextlib.contextmanager
def failing_flushes():
    run("sync -f disk")
    fill("pool/filler")
    yield
    os.remove("pool/filler")


def drop_cached_pages(*paths):
    for path in paths:
        with open(path, "rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def lose_power():
    """Mount what the device holds at this moment as ``after``."""
    run("cp pool/image copy && mount -o loop copy after")


def open_store(disk="disk"):
    return Store.open(Path(disk, "m.db"), FORMAT, Checkpoints())


def write(store, numbers):
    for number in numbers:
        store.write([(b"%d" % number, DATA)])


def after_a_power_failure():
    lose_power()
    with contextlib.closing(open_store("after")) as store:
        return sorted(int(row) for row, data in store.rows() if data == DATA)


def eventually(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


async def a_log_whose_pages_are_gone_is_written_anew_with_all_writes():
    mount_thin_volume()
    store = open_store()
    write(store, range(10))
    store.sync()
    with failing_flushes():
        write(store, range(10, 20))
        store.write([], delete=[b"0"])
        for _ in range(2):
            with pytest.raises(OSError):
                store.sync()
        with pytest.raises(StoreError, match="written anew"):
            write(store, [99])
        drop_cached_pages("disk/m.db-wal")
    eventually(lambda: not store.needs_recovery)
    write(store, range(20, 30))
    store.sync()
    assert after_a_power_failure() == list(range(1, 30))
    store.close()
    assert sorted(os.listdir("disk")) == ["lost+found", "m.db"]


async def a_database_whose_checkpoint_has_failed_is_written_anew():
    mount_thin_volume()
    store = open_store()
    write(store, range(100))
    store.sync()
    with failing_flushes():
        store.checkpoint()
        assert store.needs_recovery
    failed = os.stat("disk/m.db")
    store.checkpoint()
    assert not os.path.samestat(failed, os.stat("disk/m.db"))
    write(store, range(100, 110))  # These overwrite the log.
    store.sync()
    assert after_a_power_failure() == list(range(110))


async def a_store_that_closes_meanwhile_is_written_anew_when_it_opens():
    mount_thin_volume()
    store = open_store()
    write(store, range(10))
    store.sync()
    with failing_flushes():
        write(store, range(10, 20))
        size = os.stat("disk/m.db").st_size
        with pytest.raises(StoreError):
            store.close()
        assert os.stat("disk/m.db").st_size == size, "no checkpoint has copied from the failed log"
        with pytest.raises(ConfigError, match="failed flush"):
            open_store()
    store = open_store()
    write(store, range(20, 30))
    store.sync()
    assert {*range(10), *range(20, 30)} <= set(after_a_power_failure())


async def saves_go_on_and_are_on_the_disk():
    mount_thin_volume()
    async with node() as a:
        a.entities.register(Cart)
        await Cart.ref(0, node=a).put(DATA)
        with failing_flushes(), pytest.raises(BarrelError):
            await Cart.ref(0, node=a).put(DATA * 10)
        for key in range(10):
            await Cart.ref(key, node=a).put(DATA * 2)
        lose_power()
    async with node("after") as a:
        a.entities.register(Cart)
        assert [await Cart.ref(key, node=a).get() for key in range(10)] == [DATA * 2] * 10


async def a_pin_never_becomes_zeros():
    mount_thin_volume()
    trust, bob, key = TrustStore(Path("disk/keys")), Atom("bob@127.0.0.1"), b"k" * 32
    with failing_flushes():
        trust.meet(bob, key)
        trust.sync(bob)
        assert trust.pinned(bob) == key and not list(trust.directory.glob("*.pub"))
        with pytest.raises(ConfigError):
            trust.pin(bob, key)
    eventually(lambda: list(trust.directory.glob("*.pub")))
    flush_path(trust.directory)  # The thread may be between the rename and this flush.
    lose_power()
    assert TrustStore(Path("after/keys")).pins() == {bob: key}


# --- file systems that can't write a mapped page ----------------------------------------------------------------------


async def a_full_btrfs_is_an_error():
    run("mkdir disk && truncate -s 120M image && mkfs.btrfs -q image && mount -o loop image disk")
    store = open_store()
    for number in range(3):
        fill(f"disk/filler{number}")
        run("sync -f disk")
    with pytest.raises(StoreError):
        write(store, range(20_000))


async def an_xfs_that_has_shut_down_is_an_error():
    run("mkdir disk && truncate -s 300M image && mkfs.xfs -q image && mount -o loop image disk")
    async with node() as a:
        a.entities.register(Cart)
        prices = a.maps.open("prices", persist=True)
        await Cart.ref(0, node=a).put(DATA)
        await a.reminders.remind_after("first", 3600)
        run("sync -f disk && xfs_io -x -c shutdown disk")
        with pytest.raises(StoreError):
            prices["tea"] = 1
        with pytest.raises(StoreError):
            await a.reminders.remind_after("second", 3600)
        with pytest.raises(BarrelError):
            await Cart.ref(0, node=a).put(DATA * 2)


STORIES = {
    a_log_whose_pages_are_gone_is_written_anew_with_all_writes: "mkfs.ext4",
    a_database_whose_checkpoint_has_failed_is_written_anew: "mkfs.ext4",
    a_store_that_closes_meanwhile_is_written_anew_when_it_opens: "mkfs.ext4",
    saves_go_on_and_are_on_the_disk: "mkfs.ext4",
    a_pin_never_becomes_zeros: "mkfs.ext4",
    a_full_btrfs_is_an_error: "mkfs.btrfs",
    an_xfs_that_has_shut_down_is_an_error: "mkfs.xfs",
}


@pytest.mark.parametrize("story", STORIES, ids=lambda story: story.__name__)
def test_on_a_failing_disk(story, tmp_path):
    skip_without_namespaces()
    needs.program(STORIES[story])
    inside = 'ip link set lo up && exec "$@"'
    command = ["unshare", "--mount", "--net", "sh", "-c", inside, "sh", sys.executable, __file__, story.__name__]
    paths = [str(Path(__file__).parents[2]), *filter(None, [os.environ.get("PYTHONPATH")])]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(paths)}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=200)
    for image in ("image", "copy"):
        (tmp_path / image).unlink(missing_ok=True)
    assert done.returncode == 0, done.stderr[-5000:]


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]]())
