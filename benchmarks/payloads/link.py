"""The time of a call with orders between two hosts, whose link carries 100 Mbit/s in each direction."""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack, ExitStack
from typing import Any, Final

from benchmarks.payloads import rivals
from benchmarks.payloads.data import PAYLOADS
from benchmarks.payloads.otp import TIMEOUT_S
from benchmarks.payloads.server import SERVER, Server, new_node
from benchmarks.support import event_loop
from benchmarks.support.child import Child, python
from benchmarks.support.figures import summary
from benchmarks.support.hosts import switched

ORDERS: Final = [name for name in PAYLOADS if name.startswith("orders")]
CALLS: Final = 10  # in one sample
#: A larger bucket would let most of a request pass at once.
SHAPER: Final = ("tc", "qdisc", "add", "dev", "uplink", "root", "tbf", "rate", "100mbit", "burst", "4k", "limit", "1m")


def measure(figures: dict[str, Any], scale: float, rounds: int) -> None:
    """Add the rows of the link to ``figures``."""
    with switched(2) as network, tempfile.TemporaryDirectory() as directory, ExitStack() as programs:
        here, there = network.hosts
        if not here.inside:
            figures["left_out"]["the link of 100 Mbit/s"] = "it needs root and iproute2"
            return
        for host in network.hosts:
            subprocess.run([*host.inside, *SHAPER], check=True)
        server = Child("server", [*there.inside, *python("payloads.server", directory, there.address)])
        programs.callback(server.stop)
        ports = server.wait_ready(TIMEOUT_S)
        command = python("payloads.link", directory, here.address, there.address, *ports)
        caller = Child("caller", [*here.inside, *command])
        programs.callback(caller.stop)
        caller.wait_ready(TIMEOUT_S)
        for payload in ORDERS:
            title = f"{len(PAYLOADS[payload].items(scale)):,} {payload}"
            _warm_up, *samples = (caller.ask(f"{scale} {payload}", TIMEOUT_S) for _ in range(1 + rounds))
            for system, times_ms in zip(("ours", "grpc"), zip(*samples, strict=True), strict=False):
                figures["rows"].append(
                    {"figure": "link_ms", "work": title, "system": system, **summary(list(times_ms))}
                )


async def call_ms(call: Any, items: list[Any]) -> float:
    began = time.perf_counter()
    for _ in range(CALLS):
        result = await call(items)
    elapsed = time.perf_counter() - began
    assert result == items
    return 1000 * elapsed / CALLS


async def obey(directory: str, address: str, server_address: str, port: str, grpc_port: str) -> None:
    """Answer each line ``SCALE PAYLOAD`` with our time, and that of gRPC if it is installed."""
    async with new_node("client@127.0.0.1", directory, address) as node, AsyncExitStack() as stack:
        await node.join(SERVER, (server_address, int(port)))
        server = Server.at(("plain", SERVER), timeout=TIMEOUT_S)
        if rivals.HAS_GRPC:
            import grpc

            channel = grpc.aio.insecure_channel(f"{server_address}:{grpc_port}", rivals.GRPC_OPTIONS)
            stack.push_async_callback(channel.close)
        gc.freeze()
        print("ready", flush=True)
        while (line := (await asyncio.to_thread(sys.stdin.readline)).strip()) not in ("", "stop"):
            scale, payload = line.split(maxsplit=1)
            items = PAYLOADS[payload].items(float(scale))
            calls = [getattr(server, payload)]
            if (packer := rivals.protobuf(payload)) is not None:
                calls.append(channel.unary_unary(f"/bench/{payload}", packer.dump, packer.load))
            print("result", *[await call_ms(call, items) for call in calls], flush=True)


if __name__ == "__main__":
    event_loop.run(obey(*sys.argv[1:]))
