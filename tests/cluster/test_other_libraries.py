"""Libraries that programs use inside and around their processes: anyio, httpx and error trackers."""

import asyncio
import traceback
from contextlib import suppress

import anyio
import httpx
import pytest

import barrel_p2p
import barrel_p2p.sync
from barrel_p2p import ConfigError, Entity, Node, exit, method, receive, spawn_monitor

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
