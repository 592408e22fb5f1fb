"""One of three workers is killed, frozen or cut off: a pool beside gRPC and NATS, between network namespaces.

    python -m benchmarks failover [--seconds 12] [--watched 300] [--json PATH]

One caller makes 50 calls per second to each system, with a timeout of 5 s. No call is retried. A worker serves all
systems in one OS process, so they meet the same fault at the same moment. The calls only sleep. The benchmark counts
the failed calls, and notes when the last of them began. It needs root.

gRPC uses ``round_robin``, and NATS a queue group whose server runs beside the caller. Each also runs with a keep-alive
that is as impatient as the pool: it gives up after 300 ms without an answer. A worker of NATS answers those pings in
its event loop, which then must never block. The pool has no setting.

``pool_watch`` then measures what it costs to watch many workers.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib.util
import os
import signal
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from importlib.metadata import version
from itertools import product
from pathlib import Path
from typing import Any, Final

import uvloop

from barrel_p2p import GenServer, Node, method, via
from barrel_p2p.support.waiting import wait_until
from benchmarks import page, pool_watch
from benchmarks.pool import COOKIE, START_S, TIMEOUT_S, find_nats, until_stopped
from benchmarks.support.child import Child, Daemon, python
from benchmarks.support.publishing import Record, has_defaults, our_version

sys.path.append(str(Path(__file__).parents[1] / "tests"))

from harness.net.switch import Switch

FAULTS: Final = ("killed", "frozen", "cut off")
CALLS_S: Final = (0.02, 2.0)
PER_S: Final = 50
WARM_UP_S: Final = 4.0  # NATS sends its first ping after two seconds.
CALLER, *WORKERS = (f"10.99.0.{number}" for number in range(1, 5))
JOBS: Final = via("pool", "jobs")
PORTS: Final = {"grpc": 5001, "grpc tuned": 5002, "nats": 4222, "nats tuned": 4223}
GRPC_CLIENT: Final = [("grpc.lb_policy_name", "round_robin"), ("grpc.enable_http_proxy", 0)]
GRPC_KEEP_ALIVE: Final = [
    ("grpc.keepalive_time_ms", 100),
    ("grpc.keepalive_timeout_ms", 300),
    ("grpc.http2.ping_timeout_ms", 300),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
]
GRPC_ALLOWS_PINGS: Final = [("grpc.http2.max_ping_strikes", 0), ("grpc.keepalive_permit_without_calls", 1)]
#: With longer intervals, NATS 2.9 takes seconds to drop a worker that keeps getting messages.
NATS_KEEP_ALIVE: Final = 'ping_interval: "10ms"\nping_max: 30\n'

Job = Callable[[float], Awaitable[object]]


class Jobs(GenServer):
    @method(concurrent=True)
    async def work(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


def new_node(address: str, directory: str) -> Node:
    options: dict[str, Any] = {"listen_port": 4433, "contact_nodes": [f"node@{CALLER}"], "discovery_dir": None}
    return Node(f"node@{address}", cookie=COOKIE, data_dir=f"{directory}/{address}", **options)


# --- a worker ---------------------------------------------------------------------------------------------------------


async def work(request: bytes, context: object = None) -> bytes:
    await asyncio.sleep(float(request))
    return b""


async def serve_grpc(stack: AsyncExitStack, address: str, system: str) -> None:
    import grpc

    service = grpc.method_handlers_generic_handler("Jobs", {"work": grpc.unary_unary_rpc_method_handler(work)})
    server = grpc.aio.server(handlers=[service], options=GRPC_ALLOWS_PINGS if system == "grpc tuned" else [])
    server.add_insecure_port(f"{address}:{PORTS[system]}")
    await server.start()
    stack.push_async_callback(server.stop, None)


async def connect_to_nats(stack: AsyncExitStack, system: str) -> Any:
    import nats

    connection = await nats.connect(f"nats://{CALLER}:{PORTS[system]}")
    stack.push_async_callback(connection.close)
    return connection


async def serve_nats(stack: AsyncExitStack, system: str) -> None:
    tasks = await stack.enter_async_context(asyncio.TaskGroup())

    async def answer(message: Any) -> None:
        await message.respond(await work(message.data))

    async def take(message: Any) -> None:
        tasks.create_task(answer(message))

    connection = await connect_to_nats(stack, system)
    await connection.subscribe("work", queue="workers", cb=take)
    await connection.flush()


async def worker(address: str, directory: str, *systems: str) -> None:
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(new_node(address, directory))
        await Jobs.start_link(name=JOBS)
        for system in systems:
            if system.startswith("grpc"):
                await serve_grpc(stack, address, system)
            elif system.startswith("nats"):
                await serve_nats(stack, system)
        await until_stopped()


# --- the caller -------------------------------------------------------------------------------------------------------


async def job_of(stack: AsyncExitStack, system: str) -> Job:
    if system == "pool":
        return Jobs.at(JOBS, timeout=TIMEOUT_S).work
    if system.startswith("nats"):
        connection = await connect_to_nats(stack, system)
        return lambda seconds: connection.request("work", str(seconds).encode(), TIMEOUT_S)
    import grpc

    target = "ipv4:" + ",".join(f"{address}:{PORTS[system]}" for address in WORKERS)
    options = GRPC_CLIENT + GRPC_KEEP_ALIVE if system == "grpc tuned" else GRPC_CLIENT
    channel = await stack.enter_async_context(grpc.aio.insecure_channel(target, options))
    await channel.channel_ready()
    stub = channel.unary_unary("/Jobs/work")
    return lambda seconds: stub(str(seconds).encode(), timeout=TIMEOUT_S)


async def failed_calls(job: Job, call_s: float, seconds: float) -> list[float]:
    """Call at a steady rate. Return when each failed call began, by the clock that all programs share."""
    failed = []

    async def request() -> None:
        at = time.monotonic()
        try:
            await job(call_s)
        except Exception:  # Each system has errors of its own.
            failed.append(at)

    began = time.monotonic()
    async with asyncio.TaskGroup() as tasks:
        for number in range(round(PER_S * seconds)):
            await asyncio.sleep(began + number / PER_S - time.monotonic())
            tasks.create_task(request())
    return failed


async def caller(directory: str, *systems: str) -> None:
    """Its one command has the duration of a call and that of the load. It answers with two numbers for each system."""
    async with AsyncExitStack() as stack:
        node = await stack.enter_async_context(new_node(CALLER, directory))
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.readline)
        if not await wait_until(lambda: len(node.registry.lookup("jobs")) == len(WORKERS), 0.05, START_S):
            raise TimeoutError("the workers of the pool have not joined")
        jobs = [await job_of(stack, system) for system in systems]
        print("result", flush=True)
        call_s, seconds = map(float, (await asyncio.to_thread(sys.stdin.readline)).split())
        outcomes = await asyncio.gather(*(failed_calls(job, call_s, seconds) for job in jobs))
        print("result", *(f"{len(failed)} {max(failed, default=0)}" for failed in outcomes), flush=True)
        await asyncio.to_thread(sys.stdin.readline)


# --- the trials -------------------------------------------------------------------------------------------------------


def start(stack: ExitStack, inside: Sequence[str], *arguments: str) -> Daemon:
    child = Daemon(arguments[0], [*inside, *python("pool_failover", *arguments)])
    stack.callback(child.stop)
    return child


def start_broker(stack: ExitStack, inside: Sequence[str], directory: str, system: str) -> None:
    settings = Path(directory, f"{system}.conf")
    settings.write_text(f"listen: {CALLER}:{PORTS[system]}\n" + (NATS_KEEP_ALIVE if system == "nats tuned" else ""))
    broker = Daemon(system, [*inside, str(find_nats()), "-c", str(settings)])
    stack.callback(broker.stop)
    broker.wait_for("Server is ready")


def cause(fault: str, switch: Switch, victim: Child) -> None:
    """The victim is the worker on the last host."""
    if fault == "cut off":
        switch.lose(len(WORKERS), to=range(len(WORKERS)))
        for other in range(len(WORKERS)):
            switch.lose(other, to={len(WORKERS)})
    else:
        os.kill(victim.pid, signal.SIGKILL if fault == "killed" else signal.SIGSTOP)


async def trial(fault: str, call_s: float, seconds: float, systems: list[str]) -> list[dict[str, Any]]:
    with Switch(1 + len(WORKERS)) as switch, tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        front, *others = (host.inside for host in switch.hosts)
        for system in systems:
            if system.startswith("nats"):
                start_broker(stack, front, directory, system)
        calling = start(stack, front, "--caller", directory, *systems)
        calling.wait_ready(START_S)
        hosts = zip(others, WORKERS, strict=True)
        workers = [start(stack, inside, "--worker", address, directory, *systems) for inside, address in hosts]
        for each in workers:
            each.wait_ready(START_S)
        calling.ask("connect", START_S)
        load = partial(calling.ask, f"{call_s} {WARM_UP_S + seconds}", WARM_UP_S + seconds + START_S)
        answer = asyncio.create_task(asyncio.to_thread(load))
        await asyncio.sleep(WARM_UP_S)
        fault_at = time.monotonic()
        cause(fault, switch, workers[-1])
        numbers = await answer
    return [
        {"fault": fault, "call_s": call_s, "system": system, "failed": int(failed), "last_s": _since(fault_at, last)}
        for system, failed, last in zip(systems, numbers[::2], numbers[1::2], strict=True)
    ]


def _since(fault_at: float, last: float) -> float:
    """A call that began before the fault counts as 0."""
    return round(max(0.0, last - fault_at), 2)


async def main(seconds: float, watched: int) -> dict[str, Any]:
    systems = ["pool"]
    versions = {"barrel_p2p": our_version()}
    left_out = {}
    for system, title, package in ("grpc", "gRPC", "grpcio"), ("nats", "NATS", "nats-py"):
        if importlib.util.find_spec(system) is None or (system == "nats" and find_nats() is None):
            left_out[title] = "it needs `make bench-rivals`"
        else:
            systems += [system, f"{system} tuned"]
            versions[package] = version(package)
    rows = []
    for fault, call_s in product(FAULTS, CALLS_S):
        rows += await trial(fault, call_s, seconds, systems)
        print(*rows[-len(systems) :], sep="\n", flush=True)
    watching = await asyncio.to_thread(pool_watch.measure, watched, seconds)
    return {"seconds": seconds, "versions": versions, "left_out": left_out, "rows": rows, "watching": watching}


if __name__ == "__main__":
    if sys.argv[1:2] in (["--worker"], ["--caller"]):
        uvloop.run((worker if sys.argv[1] == "--worker" else caller)(*sys.argv[2:]))
        sys.exit()
    parser = argparse.ArgumentParser(description="Measures the failover of a pool beside gRPC and NATS.")
    parser.add_argument("--seconds", type=float, default=12.0, help="of calls after the fault")
    parser.add_argument("--watched", type=int, default=300, help="the nodes that one caller watches")
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    record = Record("failover", given.json, full_size=has_defaults(parser, given))
    figures = uvloop.run(main(given.seconds, given.watched))
    print(page.failover(figures))
    for system, why in figures["left_out"].items():
        print(f"left out: {system}: {why}")
    record.write(figures)
