"""What a call costs with the data of real programs, beside pickle, msgspec, gRPC and Erlang/OTP.

    python -m benchmarks payloads [--only WORD ...] [--scale 1] [--rounds 5] [--seconds 0.03] [--json PATH]

A server in a second OS process returns what it gets, over loopback. A figure is the CPU time of both processes for one
call. The systems take turns in each round, after a warm-up. One further call gives the bytes of the request, and the
longest stall of either event loop. Its result is compared with the payload.

pickle and msgspec pack the same objects, and send the bytes by the same route. gRPC has a connection of its own without
TLS, and converts between the objects and protobuf. Erlang nodes send the same terms over TLS, and make no objects.
Everyday operations have tiny arguments and 50 callers.

A run without ``--only`` also times orders over a slow link (``link.py``), and repeats a few rows on the newest Python.
It ends with the data of models between two hosts (``arrays.py``), which ``--only tensors`` selects too.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final

import numpy

import barrel_p2p
from barrel_p2p import Node, global_, receive, spawn, stop, via
from benchmarks import page
from benchmarks.payloads import arrays, link, rivals
from benchmarks.payloads.data import PAYLOADS
from benchmarks.payloads.otp import OTP, TIMEOUT_S, Erlang
from benchmarks.payloads.server import SERVER, Local, Saver, Server, StallWatch, new_node
from benchmarks.support import event_loop
from benchmarks.support.child import Child, python
from benchmarks.support.figures import rounded, summary
from benchmarks.support.publishing import Record, has_defaults, our_version

CALLERS: Final = 50
CALLS_EACH: Final = 4  # so that the start of a caller's task counts little
ON_EACH_ROUTE: Final = ("documents", "orders as dataclasses")
ERLANG_WORKS: Final = {"a plain call": "echo_call", "rpc": "echo_rpc"}
NEWEST_PYTHON: Final = Path(sys.prefix, "newest/bin/python")  # ``make bench-payloads`` creates it
ON_NEWEST_PYTHON: Final = ("orders as", "a plain call", "keyword", "concurrent", "rpc")

Call = Callable[[], Awaitable[Any]]
Sampler = Callable[[], Awaitable[float]]  # returns the CPU seconds of one call


class Bench:
    def __init__(self, options: argparse.Namespace, node: Node, child: Child, grpc: Any, erlang: Erlang | None) -> None:
        self.rows: list[dict[str, Any]] = []
        self._options = options
        self._node = node
        self._child = child
        self._grpc = grpc
        self._erlang = erlang
        self._server = Server.at(("plain", SERVER), timeout=TIMEOUT_S)
        self._handles = {
            "a pool": Server.at(via("pool", "pool"), timeout=TIMEOUT_S),
            "a bounded mailbox": Server.at(("bounded", SERVER), timeout=TIMEOUT_S),
            "an entity on the same node": Local.ref("key", timeout=TIMEOUT_S),
            "an entity that saves": Saver.ref("key", timeout=TIMEOUT_S),
        }
        self._functions = {"rpc": self._rpc, "publish/subscribe": self._publish}

    async def run(self) -> None:
        for payload in PAYLOADS:
            await self._payload(payload, 1)
        for payload in PAYLOADS:
            if PAYLOADS[payload].count > 1:
                await self._payload(payload, 10)
        for payload in ON_EACH_ROUTE:
            for route in (*self._handles, *self._functions):
                await self._payload(payload, 1, route)
        for title, operation in self._operations().items():
            await self._operation(title, operation)

    def _is_wanted(self, title: str) -> bool:
        return any(word in title for word in self._options.only or [""])

    async def _payload(self, payload: str, times: int, route: str | None = None) -> None:
        items = PAYLOADS[payload].items(times * self._options.scale)
        title = f"{len(items):,} {payload}"
        if route is not None:
            title += f", through {route}"
        if not self._is_wanted(title):
            return
        calls = self._calls(payload, items, route)
        samplers: dict[str, Sampler] = {system: partial(self._cpu_s, call) for system, call in calls.items()}
        if self._erlang is not None and route == "rpc":
            samplers["otp"] = partial(self._erlang.cpu_s, "echo_rpc", items, 1, 10)
        for system, samples in (await self._in_turns(samplers)).items():
            row = {"figure": "payload_ms", "work": title, "system": system, **summary([1e3 * s for s in samples])}
            if system in calls:
                row |= await self._watch(calls[system], items)
            if system == "grpc":
                row["kb"] = rounded(len(rivals.protobuf(payload).dump(items)) / 1000)
            self.rows.append(row | {"route": route})

    def _calls(self, payload: str, items: list[Any], route: str | None) -> dict[str, Call]:
        if route in self._functions:
            echo, repack = partial(self._functions[route], "echo"), partial(self._functions[route], "repack")
        else:
            handle = self._handles.get(route, self._server)
            echo, repack = getattr(handle, payload), handle.repack

        async def packed(rival: str, packer: rivals.Packer) -> Any:
            return packer.load(await repack(payload, rival, packer.dump(items)))

        calls = {"ours": partial(echo, items)}
        for rival, packer in rivals.packers(payload).items():
            calls[rival] = partial(packed, rival, packer)
        if route is None and (packer := rivals.protobuf(payload)) is not None:
            calls["grpc"] = partial(self._grpc.unary_unary(f"/bench/{payload}", packer.dump, packer.load), items)
        return calls

    def _rpc(self, function: str, *arguments: Any) -> Awaitable[Any]:
        return self._node.rpc(SERVER, "bench", function, arguments, timeout=TIMEOUT_S)

    async def _publish(self, function: str, *arguments: Any) -> Any:
        await self._node.pubsub.publish("requests", (function, arguments))
        return await receive(timeout=TIMEOUT_S)

    async def _watch(self, call: Call, items: list[Any]) -> dict[str, float]:
        await self._server.start_watch()
        before = self._sent_bytes()
        watch = StallWatch()
        result = await call()
        stall_s = watch.stop()
        sent = self._sent_bytes() - before
        stall_s = max(stall_s, await self._server.stop_watch())
        assert numpy.array_equal(result, items)
        return {"kb": rounded(sent / 1000), "stall_ms": rounded(stall_s * 1000)}

    def _sent_bytes(self) -> int:
        return self._node.statistics().peers[SERVER].sent_bytes

    def _operations(self) -> dict[str, Call]:
        async def start_and_stop() -> None:
            await stop(await Server.start())

        async def write_a_byte() -> None:
            async with await self._node.streams.open("sink", SERVER) as stream:
                await stream.write(b"x")

        async def read_tokens(count: int) -> list[str]:
            return [token async for token in self._server.tokens(count)]

        return {
            "a plain call": partial(self._server.add, 1, 2),
            "a call with keyword arguments": partial(self._server.add, a=1, b=2),
            "a call of a concurrent method": partial(self._server.add_concurrently, 1, 2),
            "a call of a concurrent method that awaits": partial(self._server.add_after_a_turn, 1, 2),
            "a call to a pool": partial(self._handles["a pool"].add, 1, 2),
            "a call by a name in the registry": partial(Server.at(via("registry", "service")).add, 1, 2),
            "a call by a global name": partial(Server.at(global_("global")).add, 1, 2),
            "a call to an entity": partial(self._handles["an entity that saves"].add, 1, 2),
            "rpc": partial(self._rpc, "echo", 1),
            "a remote spawn": partial(spawn, "bench:echo", 1, node=SERVER),
            "the start and stop of a server": start_and_stop,
            "a byte stream of one byte": write_a_byte,
            "a streamed reply of one item": partial(read_tokens, 1),
            "a streamed reply of 20 items": partial(read_tokens, 20),
        }

    async def _operation(self, title: str, operation: Call) -> None:
        async def caller() -> None:
            for _ in range(CALLS_EACH):
                await operation()

        async def sample() -> float:
            crowd_s = await self._cpu_s(lambda: asyncio.gather(*(caller() for _ in range(CALLERS))))
            return crowd_s / (CALLERS * CALLS_EACH)

        if not self._is_wanted(title):
            return
        samplers: dict[str, Sampler] = {"ours": sample}
        if self._erlang is not None and title in ERLANG_WORKS:
            samplers["otp"] = partial(self._erlang.cpu_s, ERLANG_WORKS[title], 1, CALLERS, 100)
        for system, samples in (await self._in_turns(samplers)).items():
            figures = summary([1e6 * seconds for seconds in samples])
            self.rows.append({"figure": "operation_us", "work": title, "system": system, **figures})

    async def _in_turns(self, samplers: dict[str, Sampler]) -> dict[str, list[float]]:
        for warm_up in samplers.values():
            await warm_up()
        samples: dict[str, list[float]] = {system: [] for system in samplers}
        for _ in range(self._options.rounds):
            for system, sampler in samplers.items():
                samples[system].append(await sampler())
        return samples

    async def _cpu_s(self, call: Call) -> float:
        began = time.process_time()
        server_began = self._child.cpu_seconds()
        count = 0
        while count == 0 or time.process_time() - began < self._options.seconds:
            await call()
            count += 1
        return (time.process_time() - began + self._child.cpu_seconds() - server_began) / count


async def measure(options: argparse.Namespace, programs: ExitStack, figures: dict[str, Any]) -> None:
    directory = programs.enter_context(tempfile.TemporaryDirectory())
    child = Child("server", python("payloads.server", directory))
    programs.callback(child.stop)
    port, grpc_port = map(int, child.wait_ready(TIMEOUT_S))
    erlang = channel = None
    if (why := OTP.missing()) is None:
        erlang = Erlang(programs, Path(directory))
        figures["versions"] |= OTP.versions()
    else:
        figures["left_out"]["otp"] = why
    async with AsyncExitStack() as stack:
        if rivals.HAS_GRPC:
            import grpc

            channel = grpc.aio.insecure_channel(f"127.0.0.1:{grpc_port}", rivals.GRPC_OPTIONS)
            stack.push_async_callback(channel.close)
            figures["versions"] |= {package: version(package) for package in ("grpcio", "protobuf")}
        else:
            figures["left_out"]["grpc"] = "it needs `make bench-rivals`"
        node = await stack.enter_async_context(new_node("client@127.0.0.1", directory))
        await node.join(SERVER, ("127.0.0.1", port))
        node.entities.register(Local)
        node.pubsub.subscribe("replies")
        gc.freeze()  # else a full collection of the imported modules would hit one sample or another
        bench = Bench(options, node, child, channel, erlang)
        await bench.run()
        figures["rows"] = bench.rows


def measure_on_newest_python(options: argparse.Namespace, figures: dict[str, Any]) -> None:
    if not NEWEST_PYTHON.exists():
        figures["left_out"]["the newest Python"] = "it needs `make bench-payloads`"
        return
    sizes = [f"--{name}={getattr(options, name)}" for name in ("scale", "rounds", "seconds")]
    environment = os.environ | {"PYTHONPATH": str(Path(barrel_p2p.__file__).parents[1])}  # one extension serves both
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "newest.json")
        command = [NEWEST_PYTHON, "-m", "benchmarks", "payloads", *sizes, "--json", file, "--only", *ON_NEWEST_PYTHON]
        subprocess.run(command, check=True, env=environment, stdout=subprocess.DEVNULL)
        newest = json.loads(file.read_text())
    figures["newest"] = {"python": newest["python"], "rows": [row for row in newest["rows"] if not row.get("route")]}


def main() -> None:
    parser = argparse.ArgumentParser(description="Measures calls with records, beside pickle, msgspec and gRPC.")
    parser.add_argument("--only", nargs="+", metavar="WORD", help="the rows whose title contains one of these texts")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the number of items")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=0.03, help="the caller's least CPU time for one sample")
    parser.add_argument("--json", type=Path)
    options = parser.parse_args()
    record = Record("payloads", options.json, full_size=has_defaults(parser, options))
    versions = {"barrel_p2p": our_version()} | {package: version(package) for package in ("msgspec", "pydantic")}
    figures = {"runs": options.rounds, "versions": versions, "left_out": {}}
    with ExitStack() as programs:
        event_loop.run(measure(options, programs, figures))
    if not options.only:
        link.measure(figures, options.scale, options.rounds)
        measure_on_newest_python(options, figures)
    if not options.only or "tensors" in options.only:
        arrays.measure(figures, options.scale, options.rounds)
    print(page.payloads(figures), page.payload_targets(figures), page.array_targets(figures), sep="\n\n")
    record.write(figures)


if __name__ == "__main__":
    main()
