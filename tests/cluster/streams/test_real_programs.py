"""Real programs at both ends of a forwarded port, while nodes migrate, stop and are killed."""

import asyncio
import re
import subprocess
import sys
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from random import Random

import asyncpg
import httpx
import pytest
import uvicorn

from barrel_p2p import Node
from barrel_p2p.streams import service
from harness.cluster import ask
from harness.net.ports import reserve_port
from harness.net.wire import Wire, do
from harness.paths import ROOT
from harness.storage.postgres import PASSWORD, USER, Postgres, programs
from harness.waiting import block_until, until

pytestmark = pytest.mark.slow

MiB = 1 << 20
FILE = Random(0).randbytes(MiB)
ROWS = 40_000  # of 1 kB. That is more than all buffers between the server and pg_dump hold.


# --- PostgreSQL -------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def postgres():
    with Postgres() as server:
        rows = f"SELECT n, repeat(md5(n::text), 32) AS text FROM generate_series(1, {ROWS}) n"
        server.sql(f"CREATE UNLOGGED TABLE orders AS {rows}; ALTER TABLE orders OWNER TO {USER}")
        yield server


def url(port):
    return f"postgresql://{USER}:{PASSWORD}@127.0.0.1:{port}/postgres"


async def dump(port, meanwhile=None):
    """Run pg_dump, and ``meanwhile`` in the middle of its table. Return the exit code, the rows and the errors."""
    command = [programs() / "pg_dump", "--data-only", "--table=orders", url(port)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as program:  # noqa: ASYNC220
        try:
            first = await asyncio.to_thread(program.stdout.read, MiB)
            if meanwhile is not None:
                await meanwhile()
            rest = await asyncio.to_thread(program.stdout.read)
            errors = await asyncio.to_thread(program.stderr.read)
            code = await asyncio.to_thread(program.wait)
        finally:
            program.kill()
    return code, re.findall(rb"^\d+\t.*", first + rest, re.MULTILINE), errors.decode()


async def test_a_dump_is_whole_after_migrations_and_fails_after_a_kill(cluster, postgres):
    web = await cluster.node("web")
    _, expected, _ = await dump(postgres.port)
    assert len(expected) == ROWS

    async def start_db():
        db = await cluster.member("db")
        await ask(web, db.name, "expose", "postgres", postgres.port)
        return db

    async with web.streams.forward("postgres", "db@127.0.0.1") as port:
        db = await start_db()
        code, rows, errors = await dump(port, db.kill)
        assert code != 0 and len(rows) < ROWS and "pg_dump: error" in errors
        db = await start_db()
        code, rows, errors = await dump(port, lambda: web.migrate_peer(db.name))
        assert (code, errors) == (0, "")
        is_whole = rows == expected
        assert is_whole


async def test_a_pool_of_connections_recovers_from_a_restart_of_the_database(cluster, postgres):
    db, web = await cluster.node("db"), await cluster.node("web")
    db.streams.expose("postgres", postgres.port, to=[web.name])
    async with (
        web.streams.forward("postgres", db.name) as port,
        asyncpg.create_pool(url(port), min_size=4, max_size=4) as pool,
    ):
        assert await asyncio.gather(*(pool.fetchval("SELECT $1::int", n) for n in range(100))) == list(range(100))
        await asyncio.to_thread(postgres.stop)
        await until(lambda: not db.streams.statistics()[web.name].open and not pool.get_size())
        with pytest.raises(ConnectionError):
            await pool.fetchval("SELECT 1")
        await asyncio.to_thread(postgres.start)
        assert await pool.fetchval("SELECT count(*) FROM orders") == ROWS


def test_the_guide_leads_psql_to_a_database_on_another_host(tmp_path):
    page = (ROOT / "docs/how-to/streams.md").read_text().replace("10.0.0.", "10.99.0.")
    for name, text in re.findall(r"^```python\n# (\S+)\n(.*?)^```", page, re.MULTILINE | re.DOTALL):
        (tmp_path / name).write_text(text)
    *preparations, query = re.findall(r"^\$ (.*)", page, re.MULTILINE)
    path = f"{Path(sys.executable).parent}:{programs()}:/usr/bin:/usr/sbin:/bin:/sbin"
    place = {"cwd": tmp_path, "env": {"PATH": path, "PGPASSWORD": PASSWORD, "XDG_DATA_HOME": str(tmp_path)}}
    with Wire() as wire, Postgres(inside=wire.right.inside), ExitStack() as stack:
        for line in preparations:
            subprocess.run(line, shell=True, check=True, **place)
        for host, program in ((wire.right, "db.py"), (wire.left, "web.py")):
            node = stack.enter_context(subprocess.Popen([*host.inside, "python", program], **place))
            stack.callback(node.kill)

        def listeners(host):
            return [line.split()[4] for line in do(*host.inside, "ss", "-Hltun").splitlines()]

        block_until(lambda: sorted(listeners(wire.right)) == ["10.99.0.2:4433", "127.0.0.1:5432"])
        block_until(lambda: "127.0.0.1:15432" in listeners(wire.left))
        assert subprocess.check_output([*wire.left.inside, "sh", "-c", query], text=True, **place) == "42\n"


# --- a web server -----------------------------------------------------------------------------------------------------


async def application(scope, receive, send):
    """Echoes on a WebSocket, refuses uploads, and otherwise sends as many megabytes as the path says."""
    if scope["type"] == "websocket":
        await receive()
        await send({"type": "websocket.accept"})
        while (event := await receive())["type"] == "websocket.receive":
            await send({"type": "websocket.send", "bytes": event["bytes"]})
    elif scope["method"] == "PUT":
        await send({"type": "http.response.start", "status": 413, "headers": [(b"connection", b"close")]})
        await send({"type": "http.response.body", "body": b"too large"})
    else:
        await send({"type": "http.response.start", "status": 200})
        for _ in range(int(scope["path"][1:])):
            await send({"type": "http.response.body", "body": FILE, "more_body": True})
        await send({"type": "http.response.body"})


@asynccontextmanager
async def web_server():
    port = reserve_port()
    server = uvicorn.Server(uvicorn.Config(application, port=port, lifespan="off", log_config=None))
    serving = asyncio.create_task(server.serve())
    await until(lambda: server.started)
    try:
        yield port
    finally:
        server.should_exit = True
        await serving


async def test_requests_and_a_websocket_until_the_exposing_node_stops(cluster, monkeypatch):
    from websockets import ConnectionClosedError
    from websockets.asyncio.client import connect

    monkeypatch.setattr(service, "IDLE_S", 0.1)
    monkeypatch.setattr(service, "DRAIN_S", 0.1)
    near = await cluster.node("near")
    async with (
        web_server() as server_port,
        Node("far@127.0.0.1", **cluster.options("far")) as far,
        near.streams.forward("web", far.name) as port,
        httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", trust_env=False, timeout=60) as http,
    ):
        far.streams.expose("web", server_port, to=["near@*"])
        websocket = await connect(f"ws://127.0.0.1:{port}", proxy=None, max_size=None, compression=None)
        downloads = asyncio.gather(*(http.get("/2") for _ in range(5)))
        await websocket.send(FILE)
        await far.migrate_peer(near.name)
        assert await websocket.recv() == FILE
        assert [response.content == FILE * 2 for response in await downloads] == [True] * 5
        # The async client stops reading at its first failed write, also without a tunnel.
        refusal = await asyncio.to_thread(httpx.put, http.base_url, content=FILE * 30, trust_env=False, timeout=60)
        assert (refusal.status_code, refusal.text) == (413, "too large")
        async with http.stream("GET", "/200") as download:
            await far.stop()
            with pytest.raises(httpx.ReadError):
                await download.aread()
        with pytest.raises(ConnectionClosedError):
            await websocket.recv()
