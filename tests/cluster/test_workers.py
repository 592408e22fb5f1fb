"""The workers of uvicorn and gunicorn host entities through ``slots``."""

from __future__ import annotations

import json
import os
import re
import select
import signal
import subprocess
import sys
import time
import urllib.request
from collections import defaultdict
from contextlib import suppress
from itertools import count

import pytest

from harness.os_process import wait_until_frozen
from harness.paths import ROOT
from harness.waiting import block_until

#: For the start of one worker. Its imports compute for two seconds, on cores that it shares with other tests.
START_S = 90

pytestmark = [pytest.mark.slow, pytest.mark.timeout(8 * START_S)]

SHOP = """
import os

from fastapi import FastAPI, Response

from barrel_p2p import Entity, Node, method
from barrel_p2p.metrics import CONTENT_TYPE, prometheus_text
from barrel_p2p.node.config import load


class Cart(Entity):
    kind = "cart"

    async def init(self, key, state=None):
        self.items = state or []

    @method
    async def add(self, item: int):
        self.items.append(item)
        await self.save(self.items)
        return {"items": self.items, "host": self.node.name, "pid": os.getpid()}


node = Node("web-{slot}@127.0.0.1", **load())
app = FastAPI(lifespan=node.lifespan(Cart))


@app.post("/{user}/{item}")
async def add(user: int, item: int):
    return await Cart.ref(user, node=node, timeout=40).add(item)
"""
METRICS = re.findall(r"### Several workers.*?```python(.*?)```", (ROOT / "docs/how-to/observe.md").read_text(), re.S)[0]
USERS = range(24)


class Shop:
    """A web server, and its customers. Each answer must have all items that were confirmed before."""

    def __init__(self, directory):
        self.directory = directory
        self.server = None
        self.confirmed = defaultdict(list)
        self.items = count()
        (directory / "shop.py").write_text(SHOP + METRICS)

    def start(self, slots, *words):
        environ = os.environ | {"BARREL_SLOTS": str(slots), "BARREL_COOKIE": "secret", "HOME": str(self.directory)}
        with (self.directory / "log").open("w") as log:
            self.server = subprocess.Popen(
                [sys.executable, "-m", *words, "shop:app"], cwd=self.directory, env=environ, stdout=log, stderr=log,
                start_new_session=True,
            )  # fmt: skip
        block_until(lambda: "http://" in self.log(), 60)
        self.url = re.findall(r"http://[\d.:]+", self.log())[0]

    def log(self):
        return (self.directory / "log").read_text()

    def add(self):
        """Add an item to each cart. Return the OS processes of the hosts by name, or nothing if a request failed."""
        hosts = {}
        for user in USERS:
            item = next(self.items)
            try:
                with urllib.request.urlopen(f"{self.url}/{user}/{item}", b"", timeout=60) as response:
                    answer = json.load(response)
            except OSError as error:  # the item may or may not be in the cart
                assert not isinstance(error, TimeoutError) and not re.search("CallTimeout|Unavailable", self.log())
                return {}
            cart = answer["items"]
            assert cart[: len(self.confirmed[user])] == self.confirmed[user] and cart == sorted(set(cart))
            assert cart[-1] == item
            self.confirmed[user] = cart
            hosts[answer["host"]] = answer["pid"]
        return hosts

    def shop_until(self, workers, *, gone=()):
        """Go on shopping until so many workers have carts, and none of them is one of those that should be gone."""
        hosts = {}

        def is_settled():
            time.sleep(0.2)  # leaves the processor to the workers that start
            hosts.clear()
            hosts.update(self.add())
            return len(hosts) == workers and set(gone).isdisjoint(hosts.values())

        block_until(is_settled, START_S * max(len(gone), 1))  # a reload starts one worker after the other
        return hosts

    def kill_worker(self, pid):
        """Pause the server meanwhile. If its ping met the dying worker, uvicorn would wait for its whole timeout."""
        self.server.send_signal(signal.SIGSTOP)
        wait_until_frozen(self.server.pid)
        self.add()  # gives the worker the time to answer a ping that is under way
        with open(os.pidfd_open(pid), "rb") as end:
            os.kill(pid, signal.SIGKILL)
            select.select([end], [], [])
        self.server.send_signal(signal.SIGCONT)

    def stop(self):
        self.server.terminate()
        self.server.wait(60)

    def kill(self):
        with suppress(ProcessLookupError):
            os.killpg(self.server.pid, signal.SIGKILL)
        self.server.wait()


@pytest.fixture
def shop(tmp_path):
    shop = Shop(tmp_path)
    yield shop
    shop.kill()
    print(shop.log())


@pytest.mark.costly
def test_each_user_has_one_cart_while_the_workers_of_uvicorn_die_reload_and_change_in_number(shop):
    # uvicorn abandons a reload if a new worker doesn't start within this timeout.
    words = ("uvicorn", "--port", "0", "--timeout-worker-healthcheck", str(START_S), "--no-access-log", "--workers")
    shop.start(4, *words, "4")
    first = shop.shop_until(4)
    assert sorted(first) == [f"web-{slot}@127.0.0.1" for slot in range(4)]

    for slot in range(8):
        with urllib.request.urlopen(f"{shop.url}/metrics/{slot}", timeout=60) as page:
            names = set(re.findall(r'{node="(.*?)"', page.read().decode()))
        assert names == first.keys() & {f"web-{slot}@127.0.0.1"}

    victim = first["web-0@127.0.0.1"]
    shop.kill_worker(victim)
    healed = shop.shop_until(4, gone=[victim])
    assert healed.keys() == first.keys()

    shop.server.send_signal(signal.SIGHUP)
    reloaded = shop.shop_until(4, gone=healed.values())
    assert "web-4@127.0.0.1" in reloaded

    for workers in (1, 3, 2):
        shop.stop()
        print(shop.log())
        shop.start(4, *words, str(workers))
        shop.shop_until(workers)


def test_gunicorn_reloads_with_fewer_workers_than_slots(shop):
    """It stops the old workers at once. With a single one, no other host could keep the states meanwhile."""
    shop.start(4, "gunicorn", "--bind", "127.0.0.1:0", "--worker-class", "asgi", "--preload")
    hosts = shop.shop_until(1)
    for _ in range(2):
        shop.server.send_signal(signal.SIGHUP)
        hosts = shop.shop_until(1, gone=hosts.values())
