"""The same scenarios run on our layer and on channels_redis with a real Redis. Both have their default options."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import tempfile
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest
from channels.exceptions import ChannelFull
from channels_redis.core import RedisChannelLayer

from barrel_p2p.contrib.channels import ChannelLayer
from harness import needs
from harness.waiting import block_until, until

pytestmark = pytest.mark.slow


@pytest.fixture
def redis():
    with tempfile.TemporaryDirectory() as directory:  # the path of a socket must be short
        path = Path(directory, "socket")
        words = [needs.program("redis-server"), "--port", "0", "--unixsocket", path, "--save", ""]
        with subprocess.Popen(words, cwd=directory, stdout=subprocess.DEVNULL) as server:
            try:
                block_until(path.exists)
                yield f"unix://{path}"
            finally:
                server.kill()


class Site(AsyncExitStack):
    """The processes of a site, and the numbers that its one consumer has got."""

    def __init__(self, kind, **config):
        super().__init__()
        self.kind, self.config, self.got = kind, config, []

    async def worker(self):
        layer = self.kind(**self.config)
        self.push_async_callback(layer.close if self.kind is ChannelLayer else layer.close_pools)
        await layer.new_channel()
        return layer

    async def command(self, body):
        """Run statements in an OS process of their own."""
        program = (
            f"import asyncio, os\nfrom {self.kind.__module__} import {self.kind.__name__} as Layer\n"
            f"async def main():\n    {body}\nlayer = Layer(**{self.config!r})\nasyncio.run(main())"
        )
        await asyncio.to_thread(subprocess.run, [sys.executable, "-c", program], check=True, timeout=60)

    def consume(self, layer, channel, pause=0):
        async def read():
            while True:
                self.got.append((await layer.receive(channel))["number"])
                await asyncio.sleep(pause)

        task = asyncio.create_task(read())
        self.push_async_callback(asyncio.wait, [task])
        self.callback(task.cancel)
        return task


async def member(layer):
    await layer.group_add("room", channel := await layer.new_channel())
    return channel


async def flood(send, to, count):
    for number in range(count):
        with suppress(ChannelFull):
            await send(to, {"number": number})


async def burst_within_a_worker(site, count):
    web = await site.worker()
    site.consume(web, await member(web))
    await flood(web.group_send, "room", count)


async def slow_consumer_beside_a_stuck_one(site, count):
    web, sender = await site.worker(), await site.worker()
    site.consume(web, await member(web), pause=0.001)
    stuck = asyncio.create_task(web.receive(await member(web)))
    await flood(sender.group_send, "room", count)
    await stuck


async def sends_to_a_slow_consumer(site, count):
    web, sender = await site.worker(), await site.worker()
    site.consume(web, channel := await web.new_channel(), pause=0.005)
    await flood(sender.send, channel, count)


async def killed_reader(site, count):
    web = await site.worker()
    await web.send("jobs", {"number": -1})
    await site.command("await layer.receive('jobs'); os._exit(0)")
    await flood(web.send, "jobs", count)
    site.consume(await site.worker(), "jobs")


async def cancelled_reader(site, count):
    web, old = await site.worker(), await site.worker()
    with suppress(TimeoutError):
        await asyncio.wait_for(old.receive("jobs"), 0.2)
    await flood(web.send, "jobs", count)
    site.consume(web, "jobs")


async def sender_that_exits_before_the_reader_starts(site, count):
    await site.worker()
    await site.command(f"for number in range({count}): await layer.send('jobs', dict(number=number))")
    site.consume(await site.worker(), "jobs")


@pytest.mark.costly
@pytest.mark.parametrize(
    ("scenario", "count"),
    [
        (burst_within_a_worker, 300),
        (slow_consumer_beside_a_stuck_one, 1500),  # more than the backlog of a channel
        (sends_to_a_slow_consumer, 200),
        (killed_reader, 20),
        (cancelled_reader, 20),
        (sender_that_exits_before_the_reader_starts, 20),
    ],
)
async def test_our_layer_delivers_at_least_what_redis_does(scenario, count, redis, tmp_path):
    config = {"slots": 4, "cookie": "secret", "data_dir": f"{tmp_path}/web", "discovery_dir": f"{tmp_path}/found"}
    async with Site(RedisChannelLayer, hosts=[redis]) as theirs:
        await scenario(theirs, count)
        await until(lambda: theirs.got)
        async with Site(ChannelLayer, name="web-{slot}@127.0.0.1", **config) as ours:
            await scenario(ours, count)
            await until(lambda: len(ours.got) >= count)
    print(f"Redis has delivered {len(theirs.got)} of {count}")
    assert ours.got == list(range(count))
    assert set(ours.got) >= set(theirs.got) - {-1}  # Redis may repeat the job of the killed reader
