"""A web server with a lock, open calls and a stream ends cleanly after one signal."""

import re
import signal
import subprocess
import sys
import urllib.request

import pytest

from barrel_p2p import Entity
from harness.cluster import COOKIE
from harness.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.unix("it sends signals")]

SHOP = """
import asyncio, itertools
from contextlib import asynccontextmanager, suppress

from fastapi import FastAPI

from barrel_p2p import BarrelError, Entity, LockLost, Node, method


class Counter(Entity):
    kind = "counter"

    async def init(self, key, state=None): ...

    @method
    async def set(self, number: int):
        await asyncio.sleep(0.05)
        await self.save(number)


async def lead():
    while True:
        try:
            async with node.election.lock("feed", quorum=1):
                print("leads", flush=True)
                await asyncio.Future()
        except LockLost:
            continue  # It never gives up, and must not keep the program from ending.


async def count(key):
    for number in itertools.count(1):
        with suppress(BarrelError):
            await Counter.ref(key, node, timeout=None).set(number)
            print("saved", key, number, flush=True)


async def upload():
    with suppress(BarrelError):
        async with await node.streams.open("upload", "sink@127.0.0.1") as stream:
            await stream.write(b"begin")
            await stream.read()


node = Node("web@127.0.0.1", cookie=COOKIE, data_dir="web", discovery_dir="discovery", lease_ms=3000)
tasks = []
app = FastAPI(lifespan=node.lifespan(Counter))


@app.post("/")
async def begin():
    tasks.extend(map(asyncio.create_task, [lead(), upload(), *map(count, range(4))]))
"""


class Counter(Entity):
    kind = "counter"

    async def init(self, key, state=None): ...


@pytest.mark.parametrize(("loop", "number"), [("asyncio", signal.SIGTERM), ("uvloop", signal.SIGINT)])
async def test_one_signal_ends_the_server_without_a_traceback_or_a_lost_save(cluster, loop, number):
    sink = await cluster.node("sink")
    uploads = []

    async def accept(stream):
        uploads.append(await stream.readexactly(5))
        await until(lambda: "Waiting for application shutdown" in log.read_text(), 90)

    sink.streams.register_acceptor("upload", accept)
    (cluster.directory / "shop.py").write_text(SHOP.replace("COOKIE", repr(COOKIE)))
    log = cluster.directory / "log"
    with log.open("w") as output:
        server = start_uvicorn(cluster.directory, loop, output)
    try:
        await until(lambda: "http://" in log.read_text(), 60)
        post(re.findall(r"http://[\d.:]+", log.read_text())[0])
        await until(lambda: uploads and "leads" in log.read_text() and "saved" in log.read_text(), 60)
        server.send_signal(number)
        await until(lambda: server.poll() is not None, 60)
    finally:
        server.kill()
        server.wait()
    text = log.read_text()
    assert "Application shutdown complete" in text and not re.search("Traceback|held up|never retrieved", text), text

    web = await cluster.node("web")
    web.entities.register(Counter)
    for key, saved in dict(re.findall(r"saved (\d+) (\d+)", text)).items():
        assert await web.entities.state(Counter, int(key)) >= int(saved)


def start_uvicorn(directory, loop, output):
    command = [sys.executable, "-m", "uvicorn", "--port", "0", "--loop", loop, "shop:app"]
    return subprocess.Popen(command, cwd=directory, stdout=output, stderr=output)


def post(url):
    urllib.request.urlopen(url, b"", timeout=60).close()
