"""Calls from one OS process to three workers that echo 100 bytes: a pool beside gRPC and NATS, on loopback.

    python -m benchmarks pool [--seconds 1] [--rounds 5] [--json PATH]

gRPC uses ``round_robin`` and no protobuf. NATS uses a queue group. ``pids`` calls the workers of the pool in turn, so
it shows what picking costs. The systems take turns in each round, after a warm-up. Only our calls are encrypted.

The workers then do slow jobs: see ``pool_load``. Each rival runs with its defaults, and with its usual limit, which is
``maximum_concurrent_rpcs`` or ``pending_msgs_limit``. The pool has no setting.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib.util
import itertools
import shutil
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final

import uvloop

from barrel_p2p import CallError, GenServer, Node, call, client, via
from barrel_p2p.support.waiting import wait_until
from benchmarks import page
from benchmarks.pool_load import CLIENTS, JOB_S, JOB_TIMEOUT_S, LIMIT, WORKERS, Clients, goodput_percent, p99_ms
from benchmarks.support.child import Child, Daemon, python
from benchmarks.support.figures import rounded, summary
from benchmarks.support.hosts import free_tcp_ports
from benchmarks.support.publishing import Record, has_defaults, our_version

COOKIE: Final = "a benchmark"
CONTACTS: Final = ("caller@127.0.0.1",)
PAYLOAD: Final = bytes(100)
CALLERS: Final = (1, 50)
POOL: Final = via("pool", "echo")
JOBS: Final = via("pool", "jobs")
TIMEOUT_S: Final = 5.0
START_S: Final = 60.0
LOAD_FACTOR: Final = 8  # A row under load takes this much longer than a row of echoes: a thousand jobs for the p99.

Ask = Callable[[], Awaitable[bytes]]
Loads = dict[str, Callable[[], Awaitable[Clients]]]  # The callers connect only after the echo has been measured.


class Echo(GenServer):
    async def handle_call(self, request: Any, from_: Any) -> Any:
        return request


class Jobs(GenServer):
    async def handle_call(self, request: Any, from_: Any) -> Any:
        await asyncio.sleep(JOB_S)
        return request


def new_node(name: str, directory: str) -> Node:
    return Node(
        f"{name}@127.0.0.1",
        cookie=COOKIE,
        contact_nodes=CONTACTS,
        data_dir=f"{directory}/{name}",
        discovery_dir=f"{directory}/discovery",
    )


def new_client(directory: str) -> Node:
    """All callers share one event loop, so none of them may poll."""
    return client(cookie=COOKIE, contact_nodes=CONTACTS, discovery_dir=f"{directory}/discovery", busy_wait_us=0)


# --- the workers ------------------------------------------------------------------------------------------------------


async def until_stopped(address: str = "") -> None:
    print("ready", address, flush=True)
    await asyncio.to_thread(sys.stdin.readline)


async def serve_ours(name: str, directory: str) -> None:
    async with new_node(name, directory):
        await Echo.start_link(name=POOL)
        await Jobs.start_link(name=JOBS)
        await until_stopped()


async def serve_grpc() -> None:
    import grpc

    async def echo(request: bytes, context: object) -> bytes:
        return request

    async def start(limit: int | None) -> str:
        one_at_a_time = asyncio.Lock()

        async def job(request: bytes, context: object) -> bytes:
            async with one_at_a_time:
                await asyncio.sleep(JOB_S)
            return request

        methods = {each.__name__: grpc.unary_unary_rpc_method_handler(each) for each in (echo, job)}
        service = grpc.method_handlers_generic_handler("Echo", methods)
        server = grpc.aio.server(handlers=[service], maximum_concurrent_rpcs=limit)
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        stack.push_async_callback(server.stop, None)
        return f"127.0.0.1:{port}"

    async with AsyncExitStack() as stack:
        await until_stopped(f"{await start(None)} {await start(LIMIT)}")


async def serve_nats(url: str) -> None:
    import nats

    async def echo(message: Any) -> None:
        await message.respond(message.data)

    async def job(message: Any) -> None:
        await asyncio.sleep(JOB_S)
        await echo(message)

    async def report(error: Exception) -> None:
        if not isinstance(error, nats.errors.SlowConsumerError):  # The limit has dropped a job.
            print(repr(error), flush=True)

    connection = await nats.connect(url, error_cb=report)
    await connection.subscribe("job", queue="workers", cb=job)
    await connection.subscribe("limited", queue="workers", cb=job, pending_msgs_limit=LIMIT)
    await connection.subscribe("echo", queue="workers", cb=echo)
    await connection.flush()
    await until_stopped()
    await connection.close()


SERVERS: Final[dict[str, Callable[..., Any]]] = {"ours": serve_ours, "grpc": serve_grpc, "nats": serve_nats}

# --- the caller -------------------------------------------------------------------------------------------------------


async def start_worker(stack: AsyncExitStack, system: str, *arguments: str) -> list[str]:
    """Return the addresses of the worker, if it has any."""
    child = Child(system, python("pool", "--worker", system, *arguments))
    stack.push_async_callback(asyncio.to_thread, child.stop)
    return await asyncio.to_thread(child.wait_ready, START_S)


async def start_ours(stack: AsyncExitStack, loads: Loads) -> dict[str, Ask]:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    node = await stack.enter_async_context(new_node("caller", directory))
    for number in range(WORKERS):
        await start_worker(stack, "ours", f"worker{number}", directory)
    if not await wait_until(lambda: len(node.registry.lookup("echo")) == WORKERS, 0.05, START_S):
        raise TimeoutError("the workers of the pool have not joined")

    async def clients() -> Clients:
        nodes = [await stack.enter_async_context(new_client(directory)) for _ in range(CLIENTS)]
        if not await wait_until(lambda: all(len(n.registry.lookup("jobs")) == WORKERS for n in nodes), 0.05, START_S):
            raise TimeoutError("the callers of the pool have not joined")
        return Clients([partial(call, JOBS, PAYLOAD, JOB_TIMEOUT_S, node=each) for each in nodes], CallError)

    loads["pool"] = clients
    pids = itertools.cycle(service.pid for service in node.registry.lookup("echo"))
    return {"pool": lambda: call(POOL, PAYLOAD, TIMEOUT_S), "pids": lambda: call(next(pids), PAYLOAD, TIMEOUT_S)}


async def start_grpc(stack: AsyncExitStack, loads: Loads) -> Ask:
    import grpc

    workers = [await start_worker(stack, "grpc") for _ in range(WORKERS)]
    plain = ",".join(address for address, _ in workers)
    limited = ",".join(address for _, address in workers)
    options = [
        ("grpc.lb_policy_name", "round_robin"),
        ("grpc.enable_http_proxy", 0),
        ("grpc.use_local_subchannel_pool", 1),
    ]

    async def stub(addresses: str, name: str) -> Any:
        channel = await stack.enter_async_context(grpc.aio.insecure_channel(f"ipv4:{addresses}", options))
        await channel.channel_ready()
        return channel.unary_unary(f"/Echo/{name}")

    async def clients(addresses: str) -> Clients:
        stubs = [await stub(addresses, "job") for _ in range(CLIENTS)]
        return Clients([partial(each, PAYLOAD, timeout=JOB_TIMEOUT_S) for each in stubs], grpc.RpcError)

    loads["grpc"] = partial(clients, plain)
    loads["grpc limited"] = partial(clients, limited)
    echo = await stub(plain, "echo")
    return lambda: echo(PAYLOAD, timeout=TIMEOUT_S)


def find_nats() -> str | None:
    return shutil.which("nats-server") or shutil.which("nats-server", path="/usr/sbin")


async def start_nats(stack: AsyncExitStack, loads: Loads, program: str) -> Ask:
    import nats

    port = free_tcp_ports(1)[0]
    broker = Daemon("nats-server", [program, "-a", "127.0.0.1", "-p", str(port)])
    stack.callback(broker.stop)
    await asyncio.to_thread(broker.wait_for, "Server is ready")
    url = f"nats://127.0.0.1:{port}"
    for _ in range(WORKERS):
        await start_worker(stack, "nats", url)

    async def connect() -> Any:
        connection = await nats.connect(url)
        stack.push_async_callback(connection.close)
        return connection

    async def clients(subject: str) -> Clients:
        connections = [await connect() for _ in range(CLIENTS)]
        return Clients([partial(each.request, subject, PAYLOAD, JOB_TIMEOUT_S) for each in connections], TimeoutError)

    loads["nats"] = partial(clients, "job")
    loads["nats limited"] = partial(clients, "limited")
    connection = await connect()

    async def ask() -> bytes:
        reply = await connection.request("echo", PAYLOAD, timeout=TIMEOUT_S)
        return bytes(reply.data)

    return ask


async def rate(ask: Ask, callers: int, seconds: float) -> float:
    began = time.monotonic()

    async def caller() -> int:
        count = 0
        while not count or time.monotonic() < began + seconds:
            assert await ask() == PAYLOAD
            count += 1
        return count

    counts = await asyncio.gather(*(caller() for _ in range(callers)))
    return sum(counts) / (time.monotonic() - began)


async def under_load(loads: Loads, seconds: float) -> list[dict[str, Any]]:
    """The overload comes last, because some systems don't recover from it in time."""
    rows = []
    for name, connect in loads.items():
        clients = await connect()
        await p99_ms(clients, seconds / 10)  # opens the connections
        p99 = await p99_ms(clients, seconds)
        goodput = await goodput_percent(clients, seconds / 2)
        rows.append({"figure": "p99", "system": name, "value": rounded(p99)})
        rows.append({"figure": "goodput", "system": name, "value": rounded(goodput)})
    return rows


async def main(seconds: float, rounds: int) -> dict[str, Any]:
    versions = {"barrel_p2p": our_version()}
    left_out = {}
    loads: Loads = {}
    samples: dict[tuple[int, str], list[float]] = {}
    async with AsyncExitStack() as stack:
        systems = await start_ours(stack, loads)
        if importlib.util.find_spec("grpc") is None:
            left_out["gRPC"] = "it needs `make bench-rivals`"
        else:
            systems["grpc"] = await start_grpc(stack, loads)
            versions["grpcio"] = version("grpcio")
        broker = find_nats()
        if broker is None or importlib.util.find_spec("nats") is None:
            left_out["NATS"] = "it needs `make bench-rivals`"
        else:
            systems["nats"] = await start_nats(stack, loads, broker)
            versions["nats-py"] = version("nats-py")
        for ask in systems.values():
            await rate(ask, max(CALLERS), seconds)
        for _, callers, name in itertools.product(range(rounds), CALLERS, systems):
            samples.setdefault((callers, name), []).append(await rate(systems[name], callers, seconds))
        load = await under_load(loads, LOAD_FACTOR * seconds * rounds)
    rows = [{"callers": callers, "system": name, **summary(values)} for (callers, name), values in samples.items()]
    return {"unit": "calls/s", "runs": rounds, "versions": versions, "left_out": left_out, "rows": rows, "load": load}


if __name__ == "__main__":
    if sys.argv[1:2] == ["--worker"]:
        uvloop.run(SERVERS[sys.argv[2]](*sys.argv[3:]))
        sys.exit()
    parser = argparse.ArgumentParser(description="Measures calls to a pool beside gRPC and NATS.")
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    record = Record("pool", given.json, full_size=has_defaults(parser, given))
    figures = uvloop.run(main(given.seconds, given.rounds))
    print(page.pool(figures), page.pool_targets(figures), sep="\n\n")
    for system, why in figures["left_out"].items():
        print(f"left out: {system}: {why}")
    record.write(figures)
