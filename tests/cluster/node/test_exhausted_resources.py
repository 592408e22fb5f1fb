"""An error names the resource that has run out, in one line, at the caller."""

import contextlib
import gc
import os
import subprocess
import sys

import pytest

from barrel_p2p import BarrelError, ConfigError, Entity, method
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


@pytest.mark.parametrize("count", [2, 5])
async def test_a_new_host_without_open_files_says_so_and_recovers(cluster, count):
    alice = await cluster.node("alice")
    with open_files_left(count):
        alice.entities.register(Cart)
        with pytest.raises(BarrelError, match="files"):
            await Cart.ref("ann", node=alice, timeout=5).put(["tea"])
    await Cart.ref("ann", node=alice).put(["tea"])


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
