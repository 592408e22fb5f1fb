"""Byte streams, the blocking client, the web pages, the adapters and the commands."""

from __future__ import annotations

import asyncio
import inspect
import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import barrel_p2p as bp
from barrel_p2p.testing import LocalCluster
from benchmarks.streams import ssh
from benchmarks.support.child import Child, python
from benchmarks.support.hosts import HERE
from benchmarks.widths.parts import Cart, Echo, call_carts, has_package, nothing, redis_port
from benchmarks.widths.timing import COOKIE, each, group, leave_out, longest_step, repeat, timed

LINE: Final = b"a line of text\n"
SERVER: Final = "server@127.0.0.1"
START: Final = "a Python that only imports `Node`"


async def _serve_lines(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(LINE * int(await reader.readline()))
    writer.close()


async def _echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    async for line in reader:
        writer.write(line)
    writer.close()


async def _ask_for_line(port: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(LINE)
    assert await reader.readline() == LINE
    writer.close()


async def _time_reads(row: str, count: int, read: Any, arguments: list[int], beside: str | None = None) -> None:
    with timed(row, count, beside):
        for _ in range(count):
            await read(*arguments)


@group(1000, 100_000, nodes=2, has_target=True)
async def streams(n: int, cluster: LocalCluster) -> None:
    alice, bob = cluster.nodes
    server = await asyncio.start_server(_serve_lines, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    bob.streams.expose("lines", port, to=[alice.name])
    for name, *arguments in (("readline",), ("readexactly", len(LINE))):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"%d\n" % n)
        await _time_reads(rival := f"`StreamReader.{name}`", n, getattr(reader, name), arguments)
        writer.close()
        async with await alice.streams.open("lines", bob.name) as stream:
            await stream.write(b"%d\n" % n)
            await _time_reads(f"`Stream.{name}`", n, getattr(stream, name), arguments, rival)
    server.close()


@group(300, nodes=2, has_target=True)
async def forwarding(n: int, cluster: LocalCluster) -> None:
    alice, bob = cluster.nodes
    server = await asyncio.start_server(_echo, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    rival = "a connection through `ssh -L`"
    if why := ssh.why_missing():
        leave_out("ssh", why)
    else:
        with ExitStack() as stack:
            ssh_port = int(ssh.forward(stack, Path.cwd(), HERE, HERE, str(port)))
            await each(rival, n, lambda _: _ask_for_line(ssh_port), clock="wall")
    bob.streams.expose("lines", port, to=[alice.name])
    async with alice.streams.forward("lines", bob.name) as near:
        await _ask_for_line(near)
        await each("a forwarded connection", n, lambda _: _ask_for_line(near), rival, clock="wall")
    server.close()


async def serve_echo() -> None:
    async with bp.Node(SERVER, cookie=COOKIE, listen_port=0):
        await Echo.start(name="echo")
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.readline)


@group(1, nodes=0, has_target=True)
def blocking_client(n: int) -> None:
    from redis import Redis

    to = ("echo", SERVER)
    with ExitStack() as stack:
        rival = "an `ECHO` of redis-py"
        if (port := stack.enter_context(redis_port())) is not None:
            redis = stack.enter_context(Redis("127.0.0.1", port))
            repeat(rival, 2000, lambda number: json.loads(redis.echo(json.dumps(number))))
        server = Child("server", python("widths.program", "--serve"))
        stack.callback(server.stop)
        server.wait_ready()
        client = stack.enter_context(bp.sync.client(cookie=COOKIE, contact_nodes=[SERVER]))
        with timed("the start and first call of the blocking client", clock="wall"):
            client.call(to, 0)
        client.run(each(plain := "the same call in asyncio", 3000, lambda number: bp.call(to, number), rival))
        repeat("a call of the blocking client", 3000, lambda number: client.call(to, number), plain)
        repeat("its `run` with a call", 2000, lambda number: client.run(bp.call(to, number)), plain)
        repeat("its `cast`", 2000, lambda number: client.cast(("nobody", SERVER), number))
        with timed("its `close`", clock="wall"):
            client.close()


@group(100, 10_000, has_target=True)
async def web_pages(n: int, cluster: LocalCluster) -> None:
    import httpx

    from barrel_p2p import web

    [node] = cluster.nodes
    node.entities.register(Cart)
    bp.export_observer(node)
    token = {"token": "a-token-of-this-benchmark"} if "token" in inspect.signature(web.app).parameters else {}

    async def get(app: Any, path: str) -> None:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://127.0.0.1") as http:
            (await http.get(path)).raise_for_status()

    pages = {"`/metrics`": "/metrics", "the dashboard": "/" + "".join(f"{each}/" for each in token.values())}
    for path in pages.values():  # The first request loads modules and templates.
        await get(web.app(node, **token), path)
    await call_carts(n, "touch")
    for name, path in pages.items():  # A new application has no cached page.
        await longest_step(f"the longest step of {name}", get(web.app(node, **token), path))


async def _time_layer(name: str, layer: Any, n: int, rival: str | None) -> None:
    channels = [await layer.new_channel() for _ in range(n)]
    await layer.group_add("first", channels[0])

    async def pass_on(number: int) -> None:
        await layer.send(channels[number % n], {"type": "x"})
        await layer.receive(channels[number % n])

    await each(f"`send` and `receive` of {name}", 200, pass_on, rival and f"`send` and `receive` of {rival}")
    with timed(f"`group_add` of {name}", n, rival and f"`group_add` of {rival}"):
        for channel in channels:
            await layer.group_add("all", channel)


async def _time_manager(name: str, manager: Any, n: int, rival: str | None) -> None:
    import socketio

    server = socketio.AsyncServer(async_mode="asgi", client_manager=manager)
    await server.emit("x", 0)
    await each(f"`emit` of {name}", 200, lambda number: server.emit("x", [number] * n), rival and f"`emit` of {rival}")


@group(1, 200, nodes=0)
async def adapters(n: int) -> None:
    import socketio

    from barrel_p2p.contrib.channels import ChannelLayer
    from barrel_p2p.contrib.socketio import Manager

    with redis_port() as port:
        if port is not None and has_package("channels_redis"):
            from channels_redis.core import RedisChannelLayer

            await _time_layer("channels_redis", RedisChannelLayer([("127.0.0.1", port)]), n, None)
            await _time_manager("Redis", socketio.AsyncRedisManager(f"redis://127.0.0.1:{port}"), n, None)
    options = {"name": "web-{slot}@127.0.0.1", "slots": 8, "cookie": COOKIE}
    await _time_layer("the layer for Channels", ChannelLayer(**options), n, "channels_redis")
    await _time_manager("the manager for Socket.IO", Manager(**options), n, "Redis")


async def _time_python(row: str, arguments: list[str], beside: str | None = None) -> None:
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with timed(row, beside=beside):
        child = await asyncio.create_subprocess_exec(sys.executable, *arguments, **streams)
        output, _ = await child.communicate()
    assert child.returncode == 0, output.decode()


async def _time_commands(node: bp.Node, *lines: str) -> None:
    os.environ.update(BARREL_COOKIE=COOKIE, BARREL_DISCOVERY_DIR=str(node.options.discovery_dir))
    await _time_python(START, ["-c", "from barrel_p2p import Node"])
    for line in lines:
        arguments = ["-m", "barrel_p2p.cli", *line.replace("NODE", node.name).split()]
        await _time_python(f"`barrel {line}`", arguments, START)


@group(1, admin_nodes=["*@*"])
async def commands(n: int, cluster: LocalCluster) -> None:
    [node] = cluster.nodes
    node.export(nothing, module="m")
    bp.export_observer(node)
    await _time_commands(node, "--help", "ping NODE", "call NODE m nothing", "doctor NODE", "top NODE --once")


@group(1, admin_nodes=["*@*"])
async def dashboard_command(n: int, cluster: LocalCluster) -> None:
    [node] = cluster.nodes
    bp.export_observer(node)
    await _time_commands(node, "cookie token")
    line = f"-m barrel_p2p.cli dashboard {node.name} --token-file token --port 0 --no-browser"
    with timed("`barrel dashboard --token-file`, until its link", beside=START):
        child = await asyncio.create_subprocess_exec(sys.executable, *line.split(), stdout=subprocess.PIPE)
        output = await child.stdout.readline()
        child.kill()
        await child.wait()
    assert b"http://" in output, output.decode()


@group(100, 2000, admin_nodes=["*@*"])
async def commands_for_data(n: int, cluster: LocalCluster) -> None:
    [node] = cluster.nodes
    node.maps.open("m", persist=True).update(dict.fromkeys(range(n), 0))
    node.entities.register(Cart)
    await call_carts(n, "fill")
    of_a_kind = ("entities list NODE cart", "entities backup NODE cart a", "entities restore NODE cart a --overwrite")
    await _time_commands(node, "maps show NODE m", "maps put NODE m 1 2", *of_a_kind, "backup NODE all")
    async with LocalCluster(1, names=("new",), cookie=COOKIE, admin_nodes=["*@*"]) as empty:
        [node] = empty.nodes
        node.maps.open("m", persist=True)
        node.entities.register(Cart)
        await node.wait_ready()
        await _time_commands(node, "restore NODE all")
