"""Hard work for a node in an OS process."""

import asyncio
import threading
import time
from pathlib import Path

from barrel_p2p import GenServer, call
from guarantees.program import report
from workloads.program import counted_call

MORE_THAN_THREADS = 40  # asyncio has at most 32


async def run_blocking_jobs(node, job_s, count):
    """The loop turns only near odd seconds, and heartbeats are due at even ones."""
    await asyncio.sleep(0.8 + -time.monotonic() % 2)
    for _ in range(count):
        time.sleep(job_s - 0.01)  # noqa: ASYNC251
        await asyncio.sleep(0.01)


class Renderer(GenServer):
    async def handle_call(self, job_s, from_):
        time.sleep(job_s)  # noqa: ASYNC251


async def work_through_backlog(node, job_s, count):
    renderer = await Renderer.start()
    await asyncio.gather(*(call(renderer, job_s, timeout=None) for _ in range(count)))


def fill_thread_pool(node):
    loop = asyncio.get_running_loop()
    for _ in range(MORE_THAN_THREADS):
        loop.run_in_executor(None, threading.Event().wait)


def store_uploads_slowly(node):
    async def store(stream):
        size = 0
        while data := await stream.read(1 << 20):
            size += len(data)
            await asyncio.sleep(0.02)
        report("stored", size)

    node.streams.register_acceptor("photos", store)


async def upload(node, peer, count, size):
    photo = Path("photo.jpg")
    photo.write_bytes(bytes(size))  # noqa: ASYNC240
    for _ in range(count):
        with counted_call(node):
            async with asyncio.timeout(30), await node.streams.open("photos", peer) as stream:
                await stream.send_file(photo)
