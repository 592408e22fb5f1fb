"""Throughput and latency on a long link that loses packets, beside the kernel's TCP: ``make bench-network``.

    python benchmarks/network.py [--mbit 50] [--runs 3] [--only 'loss*'] [--senders ours,tcp_bbr]

Two network namespaces are joined by a link with 40 ms each way (``tests/harness/net/slow_link.py``), so this needs
root. Each sample has new processes and a new connection. Bytes are counted at the receiver, after a warm-up.
"""

from __future__ import annotations

import argparse
import asyncio
import fnmatch
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, NamedTuple

sys.path.insert(0, str(Path(__file__).parent.parent / "tests"))

from barrel_p2p import CallError, GenServer, Node, Stream, call, spawn
from barrel_p2p.distribution.connect import carrier_quic
from harness.net.slow_link import Shape
from harness.net.switch import Switch
from harness.net.wire import why_no_namespaces
from publishing import Record, has_defaults

DELAY = 0.04  # seconds each way
WARM_UP = 3.0  # seconds
BLOCK = bytes(1 << 18)
LARGE = 16_000_000  # bytes
CALL_PAUSE = 0.02  # seconds between the starts of two small calls
CALL_TIMEOUT, LARGE_TIMEOUT = 5.0, 30.0  # seconds
SINK, NODE_PORT, TCP_PORT = "sink@10.99.0.2", 9100, 9101
#: The values of the extension's option ``congestion_control``. Nodes offer only the first two.
CONTROLLERS = {"ours": 0, "cubic": 1, "quinn_bbr": 2, "quinn_newreno": 3}
SENDERS = (*CONTROLLERS, "tcp_bbr", "tcp_cubic")


class Row(NamedTuple):
    title: str
    loss: float = 0.0
    queue: float = 2 * DELAY
    rival: str | None = None  # a TCP flow that shares the link
    message: bool = False  # one large message instead of a stream


ROWS = {
    "clean": Row("a stream, no loss"),
    "loss": Row("a stream, 1 % loss", loss=0.01),
    "short_queue": Row("a stream, no loss, a queue of 10 ms", queue=0.01),
    "beside_cubic": Row("a stream beside TCP with CUBIC, no loss", rival="tcp_cubic"),
    "beside_bbr": Row("a stream beside TCP with BBR, no loss", rival="tcp_bbr"),
    "loss_beside_bbr": Row("a stream beside TCP with BBR, 1 % loss", loss=0.01, rival="tcp_bbr"),
    "message": Row("small calls beside a message of 16 MB, 1 % loss", loss=0.01, message=True),
}


def node(name: str, directory: str) -> Node:
    peers = {SINK: (SINK.partition("@")[2], NODE_PORT)}
    return Node(
        name,
        listen_port=NODE_PORT,
        cookie="the cookie of a benchmark",
        data_dir=f"{directory}/{name}",
        discovery_dir=None,
        peers=peers,
    )


# --- the receiver -----------------------------------------------------------------------------------------------------


class Length(GenServer):
    async def handle_call(self, request: Any, from_: Any) -> int:
        return len(request)


async def sink(directory: str, seconds: float) -> None:
    """Print the MB/s of each flow. A flow begins with a line that has its role."""

    async def count(read: Callable[[int], Awaitable[bytes]]) -> None:
        role, _, _ = (await read(1 << 20)).partition(b"\n")
        start, total = time.monotonic() + WARM_UP, 0
        while (chunk := await read(1 << 20)) and time.monotonic() < start + seconds:
            total += len(chunk) * (time.monotonic() >= start)
        print(json.dumps({role.decode(): total / seconds / 1e6}), flush=True)
        while await read(1 << 20):  # the other flow may still need its rival
            pass

    async def from_stream(stream: Stream) -> None:
        await count(stream.read)

    async with node(SINK, directory) as me:
        me.streams.register_acceptor("sink", from_stream)
        await Length.start(name="small")
        await Length.start(name="large")
        async with await asyncio.start_server(lambda reader, _: count(reader.read), me.listen_address[0], TCP_PORT):
            print("{}", flush=True)
            await asyncio.Event().wait()


# --- the senders ------------------------------------------------------------------------------------------------------


async def pour_tcp(sender: str, role: str) -> None:
    loop = asyncio.get_running_loop()
    with socket.socket() as flow:
        flow.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, sender.removeprefix("tcp_").encode())
        flow.setblocking(False)
        await loop.sock_connect(flow, (SINK.partition("@")[2], TCP_PORT))
        await loop.sock_sendall(flow, f"{role}\n".encode())
        while True:
            await loop.sock_sendall(flow, BLOCK)


async def pour_stream(me: Node, seconds: float) -> None:
    """Write for ever, and print the share of lost packets when the measurement ends."""

    def report() -> None:
        stats = me.path_stats(SINK)
        print(json.dumps({"lost": stats.lost_packets / stats.sent_packets}), flush=True)

    async with await me.streams.open("sink", SINK) as stream:
        asyncio.get_running_loop().call_later(WARM_UP + seconds, report)
        await stream.write(b"mb_s\n")
        while True:
            await stream.write(BLOCK)


async def calls_beside_a_message() -> None:
    """Each call has a process of its own, because the signals between two processes keep their order."""

    async def timed(server: str, request: bytes, timeout: float, took: asyncio.Future[float]) -> None:
        start = time.monotonic()
        try:
            assert await call((server, SINK), request, timeout=timeout) == len(request)
            took.set_result(time.monotonic() - start)
        except CallError:
            took.set_result(float("inf"))

    def begin(server: str, request: bytes, timeout: float) -> asyncio.Future[float]:
        took = asyncio.get_running_loop().create_future()
        spawn(timed, server, request, timeout, took)
        return took

    large, small = begin("large", bytes(LARGE), LARGE_TIMEOUT), []
    while not large.done():
        await asyncio.sleep(CALL_PAUSE)
        small.append(begin("small", bytes(64), CALL_TIMEOUT))
    times = await asyncio.gather(*small)
    figures = {"median": statistics.median(times), "timeouts": times.count(float("inf")), "large": large.result()}
    print(json.dumps(figures), flush=True)


async def source(directory: str, seconds: float, sender: str, row: Row) -> None:
    async with asyncio.TaskGroup() as flows:
        if sender not in CONTROLLERS:
            flows.create_task(pour_tcp(sender, "mb_s"))
            if row.rival:
                flows.create_task(pour_tcp(row.rival, "rival"))
            return
        carrier_quic.CONTROLLERS["loss_tolerant"] = CONTROLLERS[sender]
        async with node("source@10.99.0.1", directory) as me:
            await me.connect(SINK)
            if row.rival:
                flows.create_task(pour_tcp(row.rival, "rival"))
            await (calls_beside_a_message() if row.message else pour_stream(me, seconds))


# --- the run ----------------------------------------------------------------------------------------------------------


def sample(name: str, sender: str, mbit: float, seconds: float) -> dict[str, float]:
    row = ROWS[name]
    wanted = {"median"} if row.message else {"mb_s"} | ({"rival"} if row.rival else set())
    wanted |= {"lost"} if sender in CONTROLLERS and not row.message else set()
    figures: dict[str, float] = {}
    programs = []
    reader, writer = os.pipe()
    with Switch(2) as switch, tempfile.TemporaryDirectory() as directory, open(reader) as lines:
        try:
            for number in (0, 1):
                switch.shape(number, Shape(DELAY, mbit, row.queue, loss=row.loss))
            for number, role in ((1, "sink"), (0, "source")):
                command = [sys.executable, __file__, role, directory, str(seconds), sender, name]
                limit = ["timeout", str(WARM_UP + seconds + 60)]
                programs.append(subprocess.Popen([*switch.hosts[number].inside, *limit, *command], stdout=writer))
                if role == "sink":
                    lines.readline()
            os.close(writer)
            while not wanted <= figures.keys():
                figures |= json.loads(lines.readline() or sys.exit(f"{sender} gave no figures for {name}"))
        finally:
            for program in reversed(programs):
                program.terminate()
                program.wait()
    return figures


def cell(samples: list[dict[str, float]]) -> str:
    def median(name: str) -> float:
        return statistics.median(figures[name] for figures in samples)

    if "median" in samples[0]:
        timeouts = sum(figures["timeouts"] for figures in samples)
        text = f"{median('median') * 1000:.0f} ms, {timeouts} timeouts; the message {median('large'):.1f} s"
        return text.replace("inf ms", "timeout").replace("inf s", "timed out")
    text = f"{median('mb_s'):.2f}"
    text += f" : {median('rival'):.2f}" if "rival" in samples[0] else ""
    return text + (f" ({median('lost'):.1%})" if "lost" in samples[0] else "")


def without_infinity(figures: dict[str, float]) -> dict[str, float | None]:
    """JSON has no infinity, so the time of a call that timed out is null."""
    return {name: None if value == float("inf") else value for name, value in figures.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--mbit", type=float, default=50.0, help="the rate of the link")
    parser.add_argument("--seconds", type=float, default=10.0, help="of each sample, after the warm-up")
    parser.add_argument("--runs", type=int, default=3, help="each cell has the median")
    parser.add_argument("--only", default="*", help=f"patterns with commas, of: {', '.join(ROWS)}")
    parser.add_argument("--senders", default=",".join(SENDERS))
    parser.add_argument("--json", type=Path)
    options = parser.parse_args()
    if reason := why_no_namespaces():
        sys.exit(f"make bench-network can't run here: {reason}")
    with socket.socket() as probe:
        try:
            probe.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"bbr")
        except OSError:
            sys.exit("make bench-network needs a kernel that has TCP with BBR: try `modprobe tcp_bbr`")
    record = Record("network", options.json, full_size=has_defaults(parser, options))
    senders, rows = options.senders.split(","), {}
    print(f"{options.mbit:g} Mbit/s, {os.cpu_count()} cores. Cells: MB/s, : the rival's MB/s, (packets lost)\n")
    print(f"| | {' | '.join(senders)} |\n{'|---' * (len(senders) + 1)}|", flush=True)
    for name, row in ROWS.items():
        if not any(fnmatch.fnmatch(name, pattern) for pattern in options.only.split(",")):
            continue
        samples: dict[str, list[dict[str, float]]] = {s: [] for s in senders if s in CONTROLLERS or not row.message}
        for _ in range(options.runs):
            for sender, taken in samples.items():
                taken.append(sample(name, sender, options.mbit, options.seconds))
        cells = [cell(samples[sender]) if sender in samples else "-" for sender in senders]
        print(f"| {row.title} | {' | '.join(cells)} |", flush=True)
        rows[name] = {sender: list(map(without_infinity, taken)) for sender, taken in samples.items()}
        record.check()
    record.write({"mbit": options.mbit, "seconds": options.seconds, "rows": rows})


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["sink", directory, seconds, _, _]:
            asyncio.run(sink(directory, float(seconds)))
        case ["source", directory, seconds, sender, name]:
            asyncio.run(source(directory, float(seconds), sender, ROWS[name]))
        case _:
            main()
