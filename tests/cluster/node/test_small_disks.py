"""A node recovers by itself from a disk that is really full. Each story runs on a small file system of its own."""

import asyncio
import contextlib
import os
import subprocess
import sys
from pathlib import Path

import pytest

from barrel_p2p import BarrelError, Entity, Node, StoreError, method
from barrel_p2p.observe.crawl import Source, fetch_snapshot
from harness.net.wire import skip_without_namespaces

pytestmark = pytest.mark.slow

STATE = bytes(100_000)


class Cart(Entity):
    kind = "cart"

    async def init(self, key, state=None):
        self.items = state

    @method
    async def put(self, items):
        await self.save(items)
        self.items = items

    @method
    async def get(self):
        return self.items


def node():
    return Node("a@127.0.0.1", cookie="secret", data_dir="disk/a", listen_port=0, lease_ms=1000)


def fill(leave):
    with open("disk/filler", "wb", 0) as file:
        with contextlib.suppress(OSError):
            while True:
                file.write(bytes(4096))
        file.truncate(max(file.tell() - leave, 0))


async def problems(a):
    return [
        each["what"] for each in (await fetch_snapshot(Source.within(a), []))["problems"] if each["what"] != "blocking"
    ]


async def the_log_of_a_small_map_never_blocks_it():
    async with node() as a:
        load = a.maps.open("load", persist=True)
        fill(leave=200_000)
        for number in range(3000):
            load[number % 10] = number
    async with node() as a:
        assert sorted(a.maps.open("load", persist=True).values()) == list(range(2990, 3000))


async def a_map_that_fills_its_disk_can_remove_keys_and_grows_again_with_the_disk():
    fill(leave=12 << 20)
    async with node() as a:
        files = a.maps.open("files", persist=True)
        with pytest.raises(StoreError, match="full"):
            for key in range(1000):
                files[key] = STATE
        assert await problems(a) == ["disk fails"]
        count = len(files)
        for key in range(10):
            del files[key]
        files["new"] = STATE
        os.remove("disk/filler")
        async with asyncio.timeout(20):
            while await problems(a):  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        files.update(dict.fromkeys(range(count + 20), STATE))


async def states_can_be_deleted_while_saves_fail_and_after_a_restart():
    async def save_in_vain(a, key):
        while True:
            with contextlib.suppress(BarrelError):
                await Cart.ref(key, node=a).put(STATE * 9)

    async with node() as a:
        a.entities.register(Cart)
        count = 0
        with pytest.raises(BarrelError, match="full"):
            while count < 1000:
                await Cart.ref(count, node=a).put(STATE)
                count += 1
        savers = [asyncio.create_task(save_in_vain(a, f"large {number}")) for number in range(3)]
        for key in range(5):
            assert await a.entities.delete("cart", key)
        for saver in savers:
            saver.cancel()
    async with node() as a:
        a.entities.register(Cart)
        assert await Cart.ref(count - 1, node=a).get() == STATE
        for key in range(5, count):
            assert await a.entities.delete("cart", key)
        for key in range(count // 2):
            await Cart.ref(key, node=a).put(STATE)


STORIES = [
    the_log_of_a_small_map_never_blocks_it,
    a_map_that_fills_its_disk_can_remove_keys_and_grows_again_with_the_disk,
    states_can_be_deleted_while_saves_fail_and_after_a_restart,
]


@pytest.mark.costly
@pytest.mark.parametrize("name", [story.__name__ for story in STORIES])
def test_on_a_small_disk(name, tmp_path):
    skip_without_namespaces()
    (tmp_path / "disk").mkdir()
    mount = 'mount -t tmpfs -o size=24m,mode=700 tmpfs disk && exec "$@"'
    command = ["unshare", "--mount", "sh", "-c", mount, "sh", sys.executable, __file__, name]
    paths = [str(Path(__file__).parents[2]), *filter(None, [os.environ.get("PYTHONPATH")])]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(paths)}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=200)
    assert done.returncode == 0, done.stderr[-5000:]


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]]())
