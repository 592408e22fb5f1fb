"""An error names the resource that has run out, in one line, at the caller."""

import contextlib
import gc
import os
import subprocess
import sys
from pathlib import Path

import pytest

from barrel_p2p import BarrelError, ConfigError, Entity, StoreError, method
from barrel_p2p.disk.checkpoints import Checkpoints
from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.store import Store
from harness.volumes import full_disk

pytestmark = [pytest.mark.slow, pytest.mark.unix("it sets limits of the process")]


class Cart(Entity):
    kind = "cart"

    async def init(self, key, state=None):
        self.items = state

    @method
    async def put(self, items):
        await self.save(items)


@contextlib.contextmanager
def open_files_left(count):
    import resource  # Windows lacks it

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    gc.collect()  # Garbage of earlier tests may have files open.
    held = []
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft, 1024), hard))
    try:
        with contextlib.suppress(OSError):
            while True:
                held.append(os.open(os.devnull, os.O_RDONLY))
        for _ in range(count):
            os.close(held.pop())
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
        for descriptor in held:
            os.close(descriptor)


@contextlib.contextmanager
def memory_left(size):
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_AS)
    used = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used + size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_AS, (soft, hard))


@pytest.mark.parametrize("count", [2, 5])
async def test_a_new_host_without_open_files_says_so_and_recovers(cluster, count):
    alice = await cluster.node("alice")
    with open_files_left(count):
        alice.entities.register(Cart)
        with pytest.raises(BarrelError, match="files"):
            await Cart.ref("ann", node=alice, timeout=5).put(["tea"])
    await Cart.ref("ann", node=alice).put(["tea"])


WITHOUT_THREADS = """
import asyncio, resource, threading, time
from barrel_p2p import BarrelError, Entity, Node, method, offload

class Cart(Entity):
    kind = "cart"

    async def init(self, key, state=None):
        pass

    @method
    async def put(self):
        await self.save(["tea"])

async def print_error_without_threads(work):
    soft, hard = resource.getrlimit(resource.RLIMIT_NPROC)
    resource.setrlimit(resource.RLIMIT_NPROC, (0, hard))
    try:
        await work()
    except (BarrelError, RuntimeError) as error:
        print(error)
    resource.setrlimit(resource.RLIMIT_NPROC, (soft, hard))

async def first_save(node):
    node.entities.register(Cart)
    await Cart.ref("ann", node, timeout=3).put()

async def main():
    options = {"data_dir": "data", "discovery_dir": "discovery", "listen_port": 0}
    await print_error_without_threads(Node("alice@127.0.0.1", **options).start)
    async with Node("alice@127.0.0.1", **options) as node:
        await print_error_without_threads(lambda: first_save(node))
        await Cart.ref("ann", node).put()
        await offload(abs, 1, node=node)  # The next job needs only a thread, because this worker stays.
        while threading.active_count() > 1:
            await asyncio.sleep(0.01)
        await print_error_without_threads(lambda: offload(time.sleep, 600, node=node))
        assert await offload(abs, -1, node=node) == 1

asyncio.run(main())
"""
#: No limit on threads holds for root. This user has one, and can still read all files.
AS_NOBODY = ["setpriv", "--reuid=65534", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"]


@pytest.mark.skipif(sys.platform != "linux", reason="only there does RLIMIT_NPROC count threads")
def test_a_node_without_threads_says_so_and_recovers(tmp_path):
    command = [*(AS_NOBODY if os.geteuid() == 0 else ()), sys.executable, "-B", "-c", WITHOUT_THREADS]
    environment = os.environ | {"BARREL_CLUSTER_SECRET": "s" * 32}  # The user's own would be in root's home.
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    at_start, at_save, at_offload = done.stdout.splitlines()
    assert "may start no more threads" in at_start and "bind" not in at_start
    assert "may start no more threads" in at_save
    assert "sleep has not run, because this process may start no more threads" in at_offload


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_a_store_without_memory_says_so(tmp_path):
    with contextlib.closing(Store.open(tmp_path / "rows.db", Format("rows", 1), Checkpoints())) as store:
        out_of_memory = pytest.raises(StoreError, match="run out of memory")
        with out_of_memory, store.database(writes=False) as database, memory_left(256 << 20):
            database.execute("SELECT length(randomblob(900000000))")
        store.write([(b"id", b"data")])


async def test_a_file_that_cant_be_opened_doesnt_blame_the_permissions(cluster):
    alice = await cluster.node("alice")
    alice.maps.open("prices", persist=True)
    alice.maps.close("prices")
    with full_disk(), pytest.raises(ConfigError, match="may write no larger files"):
        alice.maps.open("prices", persist=True)


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="it needs /dev/full")
@pytest.mark.parametrize("is_buffered", [True, False])
@pytest.mark.parametrize("words", [["cookie"], ["--help"], ["keys", "init", "a@127.0.0.1"]])
def test_a_command_whose_output_finds_no_room_ends_in_one_line(tmp_path, words, is_buffered):
    environment = os.environ | {"PYTHONUNBUFFERED": "" if is_buffered else "1", "BARREL_COOKIE": "secret"}
    with open("/dev/full", "w") as output:
        command = [sys.executable, "-m", "barrel_p2p.cli", *words]
        done = subprocess.run(command, cwd=tmp_path, env=environment, stdout=output, stderr=subprocess.PIPE, text=True)
    assert done.returncode == 1 and "Traceback" not in done.stderr
    assert done.stderr.splitlines()[-1].startswith("barrel: No space left on device")
