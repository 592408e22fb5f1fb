"""The alerts of the manual on a real Prometheus: ``make alerts``. A minute of the manual takes two seconds."""

import asyncio
import json
import re
import shutil
import subprocess
import urllib.parse
import urllib.request
from contextlib import asynccontextmanager, suppress

import pytest

from barrel_p2p import BarrelError, ChildSpec, Entity, GenServer, Supervisor, method, spawn, via
from barrel_p2p.metrics import CONTENT_TYPE, prometheus_text
from barrel_p2p.testing import LocalCluster
from harness import needs
from harness.alerts import alerts
from harness.net.ports import reserve_port
from harness.storage.postgres import Postgres
from harness.waiting import until

pytestmark = pytest.mark.tools

MINUTE_S = 2
POOL = via("pool", "prices")


class Cart(Entity):
    kind = "cart"

    async def init(self, key, state=None):
        pass

    @method
    async def add(self):
        await self.save(1)


class Prices(GenServer):
    @method
    async def quote(self):
        return 1


def scaled(query):
    return re.sub(r"\[(\d+)([mh])\]", lambda at: f"[{int(at[1]) * MINUTE_S * (60 if at[2] == 'h' else 1)}s]", query)


def rule(alert):
    """An alert without a limit is only checked for its syntax."""
    expression = f"{scaled(alert.query)} {alert.comparison or '< 0'}"
    return {"alert": "manual", "expr": expression, "for": f"{alert.minutes * MINUTE_S}s", "labels": labels(alert)}


def labels(alert):
    return {"problem": alert.problem, "query": alert.query}


class Prometheus:
    def __init__(self, port):
        self.port = port

    async def query(self, expression):
        url = f"http://127.0.0.1:{self.port}/api/v1/query?query={urllib.parse.quote(expression)}"
        answer = await asyncio.to_thread(lambda: json.load(urllib.request.urlopen(url, timeout=30)))
        return answer["data"]["result"]

    async def fired(self):
        """The problems of all alerts that have fired so far."""
        results = await self.query('max_over_time(ALERTS{alertstate="firing"}[1h])')
        return {result["metric"]["problem"] for result in results}

    async def until_scraped(self):
        async with asyncio.timeout(120):
            while True:
                with suppress(OSError):
                    if await self.query("count_over_time(barrel_p2p_process_count[1m]) > 3"):
                        return
                await asyncio.sleep(0.5)

    async def until_fired(self, problem):
        async with asyncio.timeout(120):
            while problem not in await self.fired():  # noqa: ASYNC110
                await asyncio.sleep(0.5)


@asynccontextmanager
async def watching(cluster, directory):
    program = shutil.which("prometheus") or needs.lacking("Prometheus")

    async def scraped(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        text = prometheus_text(*cluster.nodes)
        writer.write(f"HTTP/1.0 200 OK\r\nContent-Type: {CONTENT_TYPE}\r\n\r\n{text}".encode())
        writer.close()

    async with await asyncio.start_server(scraped, "127.0.0.1", 0) as server:
        target = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        settings = {
            "global": {"scrape_interval": "500ms", "evaluation_interval": "500ms"},
            "rule_files": ["rules.yml"],
            "scrape_configs": [{"job_name": "nodes", "static_configs": [{"targets": [target]}]}],
        }
        groups = [{"name": str(number), "rules": [rule(alert)]} for number, alert in enumerate(alerts())]
        (directory / "prometheus.yml").write_text(json.dumps(settings))
        (directory / "rules.yml").write_text(json.dumps({"groups": groups}))
        prometheus = Prometheus(reserve_port())
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", "--log.level=warn"]
        flags.append(f"--web.listen-address=127.0.0.1:{prometheus.port}")
        with subprocess.Popen([program, *flags], cwd=directory) as process:  # noqa: ASYNC220
            try:
                await prometheus.until_scraped()
                yield prometheus
            finally:
                process.kill()


async def serve(node, store):
    node.entities.register(Cart, store=store)

    async def app():
        await Supervisor.start_link([ChildSpec("prices", Prices, name=POOL)])
        await asyncio.Event().wait()

    spawn(app, node=node)
    await until(lambda: node.ready)


async def traffic():
    while True:
        for call in (Prices.at(POOL).quote, *(Cart.ref(key).add for key in range(5))):
            with suppress(BarrelError):
                await call()
        await asyncio.sleep(0.1)


@asynccontextmanager
async def shop(directory, store):
    """A gateway that calls three workers all the time."""
    async with LocalCluster(4, contact_nodes=["node1@127.0.0.1"]) as cluster:
        await asyncio.gather(*(serve(worker, store) for worker in cluster.nodes[1:]))
        await Cart.ref(0, timeout=60).add()
        calling = asyncio.create_task(traffic())
        try:
            async with watching(cluster, directory) as prometheus:
                yield cluster, prometheus
        finally:
            calling.cancel()


@pytest.mark.parametrize("has_database", [False, True], ids=["embedded", "postgres"])
async def test_no_alert_fires_for_a_rolling_update(tmp_path, has_database):
    with Postgres() as postgres:
        store = postgres.new_database() if has_database else None
        async with shop(tmp_path, store) as (cluster, prometheus):
            for worker in cluster.nodes[1:]:
                await cluster.stop(worker)
                await serve(await cluster.restart(worker), store)
                await asyncio.sleep(3)
            await asyncio.sleep(11 * MINUTE_S)
            assert await prometheus.fired() == set()


async def test_alerts_fire_for_an_outage_of_the_database_and_for_a_dead_worker(tmp_path):
    with Postgres() as postgres:
        async with shop(tmp_path, postgres.new_database()) as (cluster, prometheus):
            await asyncio.to_thread(postgres.stop)
            await prometheus.until_fired("failed calls of entities")
            await asyncio.to_thread(postgres.start)
            await cluster.kill(cluster.nodes[-1])
            await prometheus.until_fired("failed app or dead node")
