"""A worker that quotes prices: ``barrel start NAME --app worker:main``."""

import asyncio
import logging
import os
import time
from collections import Counter
from contextlib import contextmanager

import uvicorn
from prices import PRICES, Prices

from barrel_p2p import ChildSpec, Refused, Supervisor, export_observer, method, web

log = logging.getLogger("worker")


class Worker(Prices):
    async def init(self, node):
        self.home = str(node.name)
        self.flags = await node.maps.aopen("flags")
        await asyncio.sleep(1)  # stands for loading a model; no call arrives meanwhile
        self.cents = {"tea": 400, "coffee": 700}
        self.wishes = Counter()
        yield  # The worker serves its calls.
        print("customers have wished for", dict(self.wishes), flush=True)  # stands for flushing a buffer

    # Four calls run at once, and further ones wait. A query that hangs ends when its caller times out.
    @method(max_concurrency=4, cancellable=True)
    async def quote(self, item: str, people: int) -> dict:
        if item not in self.cents:
            raise Refused(f"we don't sell {item}")
        await asyncio.sleep(0.05)  # stands for a query: one worker answers 80 calls per second
        total = self.cents[item]
        if self.flags.get("sale", False):
            total //= 2
        return {"cents_each": total // people, "worker": self.home}

    @method
    async def wish(self, item: str) -> None:
        self.wishes[item] += 1


@contextmanager
def log_if_slow(call):
    began = time.monotonic()
    try:
        yield
    finally:
        seconds = time.monotonic() - began
        if seconds > 1:
            log.warning("%s for %s took %.1f s", call.method, call.caller, seconds)


def web_config(node, port):
    """Load /healthz, /readyz and /metrics. This imports many modules, which would block the event loop."""
    config = uvicorn.Config(web.app(node), port=port)
    config.load()
    return config


async def main(node):
    export_observer(node)
    node.around_calls(log_if_slow)
    port = int(os.environ.get("METRICS_PORT", "0"))
    with node.hold_readiness():
        config = await asyncio.to_thread(web_config, node, port)
        serving = asyncio.create_task(uvicorn.Server(config).serve())  # first, so that /healthz answers during init
        await Supervisor.start_link([ChildSpec("prices", (Worker, (node,)), name=PRICES)], name="worker")
    await serving
