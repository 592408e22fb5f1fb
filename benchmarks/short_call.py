"""The latency of a short call beside uploads of 4 MB at 100 Mbit/s, next to gRPC on one channel. It needs root.

Sixteen tasks keep uploading to one server, while a further task calls another server of the same node. Ours are web
handlers outside of any process, or the tasks of one process. gRPC is unencrypted, and uses no protobuf. The link is
that of ``paths.py``, with a round trip of 2 ms and a queue of 20 ms.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager
from contextvars import Context
from itertools import product
from pathlib import Path
from typing import Any, Final, NamedTuple

from barrel_p2p import GenServer, Node, call
from benchmarks import page
from benchmarks.support.child import Daemon, python
from benchmarks.support.figures import summary
from benchmarks.support.publishing import Record, has_defaults, our_version

sys.path.append(str(Path(__file__).parents[1] / "tests"))

from harness.net.slow_link import Shape
from harness.net.switch import Switch

SERVER_HOST: Final = "10.99.0.2"
NAMES: Final = {"caller": "caller@10.99.0.1", "server": f"server@{SERVER_HOST}"}
PORT: Final = 4433
LINK: Final = Shape(delay=0.001, mbit=100, queue=0.02)
UPLOADERS: Final = 16
PHOTO: Final = bytes(4_000_000)
PAUSE_S: Final = 0.05  # between two short calls
TIMEOUT_S: Final = 300.0
WORK: Final = "100 Mbit/s, 2 ms: a short call beside uploads of 4 MB (ms)"

Call = Callable[[bytes], Awaitable[object]]


class Calls(NamedTuple):
    upload: Call
    read: Call


class Sink(GenServer):
    async def handle_call(self, request: bytes, from_: Any) -> bytes:
        return b""


@asynccontextmanager
async def our_calls(role: str, directory: str) -> AsyncIterator[Calls]:
    peers = {NAMES["server"]: (SERVER_HOST, PORT)}
    options: dict[str, Any] = {"listen_port": PORT, "peers": peers, "discovery_dir": None}
    async with Node(NAMES[role], cookie="the cookie of this benchmark", data_dir=directory, **options) as node:

        def call_of(name: str) -> Call:
            return lambda data: call((name, NAMES["server"]), data, TIMEOUT_S, node=node)

        await Sink.start(name="album")
        await Sink.start(name="cache")
        yield Calls(call_of("album"), call_of("cache"))


@asynccontextmanager
async def grpc_calls(role: str) -> AsyncIterator[Calls]:
    import grpc

    async def take(request: bytes, context: object) -> bytes:
        return b""

    address = f"{SERVER_HOST}:{PORT}"
    server = grpc.aio.server()
    if role == "server":
        methods = {"Take": grpc.unary_unary_rpc_method_handler(take)}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(name, methods) for name in ("A", "B")])
        server.add_insecure_port(address)
        await server.start()
    async with grpc.aio.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
        yield Calls(channel.unary_unary("/A/Take"), channel.unary_unary("/B/Take"))


async def keep_uploading(upload: Call) -> None:
    while True:
        await upload(PHOTO)


async def measure(calls: Calls, seconds: float) -> float:
    """The median milliseconds of a short call, after a warm-up."""
    await calls.read(b"")
    uploads = [asyncio.create_task(keep_uploading(calls.upload)) for _ in range(UPLOADERS)]
    await asyncio.sleep(seconds / 5)
    end = time.monotonic() + seconds
    latencies = []
    while (sent := time.monotonic()) < end:
        await calls.read(b"key")
        latencies.append(time.monotonic() - sent)
        await asyncio.sleep(PAUSE_S)
    if any(upload.done() for upload in uploads):
        raise RuntimeError("an upload has failed")
    return statistics.median(latencies) * 1000


async def worker(role: str, system: str, directory: str) -> None:
    async with grpc_calls(role) if system == "grpc" else our_calls(role, f"{directory}/{role}") as calls:
        print("ready", flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            context = Context() if system == "handlers" else None
            print("result", await asyncio.create_task(measure(calls, float(line)), context=context), flush=True)


def sample(system: str, seconds: float) -> float:
    with tempfile.TemporaryDirectory() as directory, Switch(2) as switch, ExitStack() as stack:
        programs = []
        for number, role in enumerate(NAMES):
            switch.shape(number, LINK)
            command = python("short_call", "--worker", role, system, directory)
            program = Daemon(system, [*switch.hosts[number].inside, *command])
            stack.callback(program.stop)
            program.wait_ready()
            programs.append(program)
        [milliseconds] = programs[0].ask(str(seconds), TIMEOUT_S)
        return milliseconds


def main(systems: list[str], seconds: float, rounds: int) -> dict[str, Any]:
    samples = defaultdict(list)
    for _, system in product(range(rounds), systems):
        samples[system].append(sample(system, seconds))
    rows = [{"work": WORK, "system": system, **summary(values)} for system, values in samples.items()]
    versions = {"barrel_p2p": our_version()}
    if "grpc" in systems:
        import grpc

        versions["grpcio"] = grpc.__version__
    return {"runs": rounds, "versions": versions, "rows": rows}


if __name__ == "__main__":
    if sys.argv[1:2] == ["--worker"]:
        asyncio.run(worker(*sys.argv[2:]))
        sys.exit()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--systems", nargs="+", choices=page.CALLERS, default=list(page.CALLERS))
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    record = Record("short_call", given.json, full_size=has_defaults(parser, given))
    figures = main(given.systems, given.seconds, given.rounds)
    print(page.short_call(figures))
    record.write(figures)
