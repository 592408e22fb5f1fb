"""Libraries that programs use inside and around their processes: anyio, httpx, Sentry and structlog."""

import asyncio
import re
import traceback
from collections.abc import AsyncIterator
from contextlib import contextmanager, suppress

import anyio
import httpx
import pytest
import sentry_sdk
import structlog

import barrel_p2p
import barrel_p2p.sync
from barrel_p2p import CallError, ConfigError, Entity, GenServer, Node, exit, method, receive, spawn_monitor, stop, via
from harness.paths import ROOT

SECRETS = {"cookie": "c" * 32, "cluster_secret": "0123456789abcdef" * 3}


class Counter(Entity):
    kind = "counter"

    async def init(self, key, state=None):
        self.count = state or 0

    async def handoff(self):
        return self.count

    @method
    async def add(self):
        self.count += 1
        return self.count


async def test_a_cancelled_scope_of_anyio_stops_a_node_gracefully(cluster):
    for count in 1, 2:
        with anyio.CancelScope() as scope:
            async with Node("app@127.0.0.1", **cluster.options("app")) as node:
                node.entities.register(Counter)
                assert await Counter.ref("visits", timeout=30).add() == count
                scope.cancel()
                await anyio.sleep_forever()
        assert scope.cancelled_caught


async def test_a_killed_process_returns_its_connection_to_a_shared_client(cluster):
    requests = asyncio.Queue()
    has_recovered = asyncio.Event()

    async def answer(reader, writer):
        requests.put_nowait(await reader.readuntil(b"\r\n\r\n"))
        await has_recovered.wait()
        with suppress(OSError):
            writer.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
        writer.close()

    await cluster.node("app")
    server = await asyncio.start_server(answer, "127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
    async with server, httpx.AsyncClient(limits=httpx.Limits(max_connections=1), timeout=20, trust_env=False) as http:
        pid, _ = spawn_monitor(http.get, url)
        await requests.get()
        exit(pid, "kill")
        await receive()
        has_recovered.set()
        assert (await http.get(url)).status_code == 204


async def crash(node):
    raise ZeroDivisionError


STARTS = {
    "a crash of main": lambda: barrel_p2p.run(crash, "app@127.0.0.1", **SECRETS),
    "run": lambda: barrel_p2p.run(crash, "app@127.0.0.1", listen_port="any", **SECRETS),
    "a failed start": lambda: barrel_p2p.run(crash, "app@127.0.0.1", data_dir=__file__, **SECRETS),
    "Node": lambda: Node("app", **SECRETS),
    "client": lambda: barrel_p2p.client(listen_port="any", **SECRETS),
    "sync.client": lambda: barrel_p2p.sync.client(listen_port="any", **SECRETS),
}


@pytest.mark.parametrize("start", STARTS)
def test_no_variable_in_a_crash_report_shows_a_secret(start, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises((ZeroDivisionError, ConfigError)) as raised:
        STARTS[start]()
    report = "".join(traceback.TracebackException.from_exception(raised.value, capture_locals=True).format())
    assert not any(secret in report for secret in SECRETS.values())


def recipe(page, text, **names):
    """Run the block of the manual that has this text, and return its names."""
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)
    (code,) = [block for block in blocks if text in block]
    names |= globals() | {"contextmanager": contextmanager, "AsyncIterator": AsyncIterator}
    names |= {name: getattr(barrel_p2p, name) for name in barrel_p2p.__all__}
    exec(code, names)
    return names


async def test_the_mailer_of_the_manual_closes_its_client(cluster):
    clients = asyncio.Queue()

    async def poll(http):
        clients.put_nowait(http)
        await asyncio.Event().wait()

    await cluster.node("app")
    pid = await recipe("reference/gen_server.md", "class Mailer", poll=poll)["Mailer"].start()
    http = await clients.get()
    assert not http.is_closed
    await stop(pid)
    assert http.is_closed


class Till(GenServer):
    @method
    async def pay(self, user):
        sentry_sdk.set_user({"id": user})
        raise KeyError("currency")

    @method(concurrent=True)
    async def close(self):
        raise OSError("the drawer is stuck")

    @method
    async def count(self):
        structlog.get_logger().info("counted")


async def test_sentry_names_the_user_of_the_call_that_has_crashed(cluster):
    events = []

    class InMemory(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            events.append(envelope.get_event())

    with sentry_sdk.isolation_scope() as scope:
        scope.set_client(sentry_sdk.Client("", transport=InMemory(), default_integrations=False))
        recipe("how-to/observe.md", "def sentry_scope", node=await cluster.node("app"))
        till = Till.at(await Till.start(name=via("pool", "tills")), timeout=30)
        for call in till.pay("ann"), till.close():
            with pytest.raises(CallError):
                await call
    reports = [(event["tags"]["call"], event.get("user")) for event in events]
    assert reports == [("tills/pay", {"id": "ann"}), ("tills/close", None)]


async def test_a_request_id_is_in_the_logs_of_both_nodes_and_of_no_later_call(cluster):
    recipe("how-to/observe.md", "def request", node=await cluster.node("worker"))
    till = Till.at(await Till.start(), timeout=30)
    request = recipe("how-to/observe.md", "def request", node=await cluster.node("web"))["request"]
    with structlog.testing.capture_logs([structlog.contextvars.merge_contextvars]) as lines:
        with request("r-1"):
            structlog.get_logger().info("asked")
            await till.count()
        await till.count()
    assert [line["request_id"] for line in lines] == ["r-1", "r-1", None]
