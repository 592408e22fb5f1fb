"""Makes the pictures of this folder, from a real cluster of eight nodes, and shows the metrics of one of them. It
needs Chromium and pngquant::

.venv/bin/python docs/images/make.py
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import os
import random
import secrets
import shutil
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import uvicorn
from playwright.async_api import async_playwright

from barrel_p2p import (
    CallError,
    Entity,
    GenServer,
    Node,
    export_observer,
    method,
    receive,
    self_pid,
    send,
    spawn,
    via,
    web,
)
from barrel_p2p.metrics import prometheus_text

SECRET = secrets.token_hex()
NAMES = ("seed", "alice", "bob", "carol", "dave", "erin", "frank", "grace")
THUMBNAILS = via("pool", "thumbnails")
HERE = Path(__file__).parent
SMALL = ("--force", "--ext", ".png", "--strip", "--nofs")  # 256 colours, without dithering
PLOTTED = 45.0  # seconds in which the page collects the points of its plots
SETTLED = 25.0  # seconds: some shuffles, and a second round of whatever the first left over


async def echo() -> None:
    while True:
        sender, number = await receive()
        send(sender, number)


async def ask(other: object) -> None:
    """A process that talks with another, some fifty times a second."""
    number = 0
    while True:
        send(other, (self_pid(), number))
        number = await receive() + 1
        await asyncio.sleep(0.02)


async def slow() -> None:
    """One that can't keep up."""
    while True:
        await receive()
        await asyncio.sleep(0.3)


async def feed(other: object) -> None:
    while True:
        send(other, b"work")
        await asyncio.sleep(0.15)


class Thumbnails(GenServer):
    @method
    async def resize(self) -> None:
        await asyncio.sleep(random.uniform(0.02, 0.04))


async def offer_thumbnails(has_gpu: bool) -> None:
    await Thumbnails.start(name=via("pool", "thumbnails", meta={"gpu": has_gpu}))


class Cart(Entity):
    kind = "cart"

    async def init(self, key: str, state: list[str] | None = None) -> None:
        self.items = state or []

    @method
    async def add(self, item: str) -> None:
        self.items = [*self.items[-9:], item]
        await self.save(self.items)


class Account(Entity):
    """Three accounts are sick, each in its own way."""

    kind = "account"

    async def init(self, key: str) -> None:
        self.prices: dict[str, int] = {}

    @method
    async def balance(self) -> int:
        await asyncio.sleep(random.random() / 200)
        return 0

    @method
    async def bill(self) -> int:
        return self.prices["monthly"]

    @method
    async def transfer(self) -> None:
        await asyncio.Event().wait()

    @method
    async def dun(self) -> None:
        await self.remind_after("dun", 1)

    async def handle_reminder(self, name: str) -> None:
        raise ConnectionError("the mail server is down")


class Export(Entity):
    """Its jobs come faster than they finish."""

    kind = "export"
    concurrent_reminders = True
    max_running_reminders = 2

    @method
    async def submit(self) -> None:
        await self.remind_after("run", 0)

    async def handle_reminder(self, name: str) -> None:
        await asyncio.sleep(random.uniform(1, 3))


class Room(Entity):
    kind = "room"

    async def init(self, key: str) -> None:
        pass

    @method
    async def say(self) -> None:
        pass


async def keep_calling(work: Callable[[], Awaitable[object]], pause: float, period: float = math.inf) -> None:
    """The rate rises and falls within ``period`` seconds."""
    while True:
        with contextlib.suppress(CallError, TimeoutError):
            await work()
        await asyncio.sleep(pause * (1 + 0.6 * math.sin(math.tau * time.monotonic() / period)))


def customer() -> str:
    return f"customer-{int(random.paretovariate(0.6)) % 500}"


async def photograph(node: Node) -> None:
    """Take pictures of the dashboard, on a wide screen and on a phone."""
    server = uvicorn.Server(uvicorn.Config(web.app(node, token=SECRET), port=0, log_level="warning"))
    serving = asyncio.create_task(server.serve())
    while not server.started:  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    url = f"http://127.0.0.1:{server.servers[0].sockets[0].getsockname()[1]}/{SECRET}/"
    async with async_playwright() as driver:
        browser = await driver.chromium.launch(executable_path=shutil.which("chromium"))
        for name, target, scheme, width, height in (
            ("dashboard", "", "light", 1280, 900),
            ("dashboard-phone", "?", "dark", 390, 800),
        ):
            page = await browser.new_page(viewport={"width": width, "height": height}, color_scheme=scheme)
            page.set_default_timeout(120_000)
            await page.goto(url + target)
            await asyncio.sleep(5 if target else PLOTTED)
            await page.screenshot(path=HERE / f"{name}.png", full_page=not target)
            shrink = await asyncio.create_subprocess_exec("pngquant", *SMALL, HERE / f"{name}.png")
            assert await shrink.wait() == 0
        await browser.close()
    server.should_exit = True
    await serving


async def barrel(home: str, *words: str) -> None:
    environment = {**os.environ, "BARREL_CLUSTER_SECRET": SECRET, "COLUMNS": "100", "XDG_DATA_HOME": home}
    command = await asyncio.create_subprocess_exec(sys.executable, "-m", "barrel_p2p.cli", *words, env=environment)
    assert await command.wait() == 0, words


async def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        found = Path(directory) / "discovery"
        nodes = [
            Node(
                f"{name}@127.0.0.1",
                cluster_secret=SECRET,
                data_dir=Path(directory) / name,
                discovery_dir=found,
                active_size=3,
            )
            for name in NAMES
        ]
        for node in nodes:
            await node.start()
            export_observer(node)
            if node is not nodes[0]:
                await node.join(nodes[0].name)
        seed = nodes[0]
        prices, *_ = [node.maps.open("prices") for node in nodes]
        for number, node in enumerate(nodes):
            counter = spawn(echo, node=node)
            spawn(ask, counter, node=nodes[number - 1])
            prices[node.name] = number
            if number in (2, 6, 7):
                spawn(offer_thumbnails, number == 2, node=node)
            if number in (1, 3, 5):
                for kind in (Cart, Account, Export, Room):
                    node.entities.register(kind)
                node.reminders.every("report", lambda: None, cron="0 3 * * *", timezone="Europe/Berlin")
        await asyncio.sleep(5)  # The hosts find each other.
        await Account.ref("customer-815", seed, timeout=60).dun()
        for work, *pace in (
            (lambda: Thumbnails.at(THUMBNAILS).resize(), 0.005),
            (lambda: Cart.ref(customer()).add("tea"), 0.02, 31),
            (lambda: Account.ref(customer()).balance(), 0.02, 47),
            (lambda: Room.ref(random.choice(("lobby", "lobby", "help"))).say(), 0.01, 19),
            (lambda: Export.ref(secrets.token_hex(4)).submit(), 0.2, 37),
            (lambda: Account.ref("customer-4711").bill(), 1),
            (lambda: Account.ref("customer-2048").transfer(), 10),
        ):
            spawn(keep_calling, work, *pace, node=nodes[4])
        late = spawn(slow, node=seed)
        spawn(feed, late, node=nodes[2])
        await asyncio.sleep(SETTLED)
        for number in range(200):
            prices["apple"] = number
            await asyncio.sleep(0.01)
        where = "--discovery-dir", str(found)
        await barrel(directory, "top", seed.name, *where, "--once", "--rows", "4", "--svg", str(HERE / "top.svg"))
        await barrel(directory, "graph", seed.name, *where, "--output", str(HERE / "overlay.svg"))
        await photograph(seed)
        print(prometheus_text(seed))
        await nodes[1].entities.restart(Account, "customer-2048")
        for node in reversed(nodes):  # who asks is gone before who answers
            await node.stop()


if __name__ == "__main__":
    logging.disable()  # The sick accounts are intended.
    asyncio.run(main())
