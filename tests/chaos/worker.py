"""The program in each node: ``python worker.py LIFE``. It makes load and writes down what happens.

A life is one run of one node, ``node2#3``. Its journal is ``LIFE.jsonl`` in the working directory, one event a line.
``checks.py`` reads the journals of all lives. Each line is written at once, so SIGKILL takes none of them.

The program reads commands: ``quiet`` ends the load, ``clock SECONDS`` sets the wall clock ahead or back, ``mark TEXT``
writes to the map, and ``report`` prints what this node has. The program dies with the run.

``python worker.py LIFE calm`` sends only messages. Then the map changes by marks alone.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import itertools
import json
import logging
import os
import random
import signal
import sys
import time
import zlib
from pathlib import Path
from typing import Any

from barrel_p2p import (
    NOREPLY,
    BarrelError,
    CallError,
    GenServer,
    Node,
    Pid,
    ReplicatedMap,
    Stream,
    StreamError,
    call,
    link,
    monitor,
    process_flag,
    receive,
    register,
    reply,
    self_pid,
    send,
    spawn,
)

PORT = 9100
KEYS = 40  # of each node in the map, so that keys are written again and removed
LEADER = "leader"
LARGE = 4_000_000  # bytes: on a slow link, such a message takes longer than a lease lasts

life = sys.argv[1]
name = life.partition("#")[0]
peers = [path.name for path in Path("addresses").iterdir() if path.name != name]
PAUSE = (
    0.004 * len(peers) * (len(peers) + 1)
)  # seconds between two rounds: the load is the same for any number of nodes
quiet = asyncio.Event()
true_time_ns = time.time_ns
ahead_ns = 0
time.time_ns = lambda: true_time_ns() + ahead_ns  # the library reads the wall clock nowhere else
journal = open(f"{life}.jsonl", "w", buffering=1)  # noqa: SIM115  # for the whole life


def note(what: str, **facts: Any) -> None:
    print(json.dumps({"at": round(time.monotonic(), 4), "what": what, "life": life, **facts}), file=journal)


def full(peer: str) -> str:
    return f"{peer}@chaos"


def find(node: str) -> list[tuple[str, int]]:
    """Addresses change during the run."""
    return [(Path("addresses", node.partition("@")[0]).read_text(), PORT)]


# --- load -------------------------------------------------------------------------------------------------------------


async def talk(peer: str) -> None:
    """Send numbered messages. Each monitor begins a new stream: while it hasn't fired, no message may be missing."""
    sink = ("sink", full(peer))
    for number in itertools.count():
        stream = f"{life} {peer} {number}"
        ref = monitor(sink)
        note("monitor", stream=stream, ref=f"{life} {ref}")
        sent = 0
        down = None
        while down != ref:
            try:
                _, down, _, _, reason = await receive(timeout=PAUSE)
                note("down", stream=stream, ref=f"{life} {down}", reason=str(reason))
            except TimeoutError:
                if not quiet.is_set():
                    for _ in range(5):
                        send(sink, (stream, sent))
                        sent += 1
                    note("sent", stream=stream, count=sent)
        await asyncio.sleep(PAUSE)


async def sink() -> None:
    while True:
        stream, number = await receive()
        note("got", stream=stream, number=number)


class Server(GenServer):
    async def handle_call(self, request: Any, from_: Any) -> Any:
        if request == "partner":
            spawn(partner, from_)
            return NOREPLY
        if isinstance(request, bytes):
            return zlib.crc32(request)
        note("served", request=request)
        return request


async def ask(peer: str) -> None:
    for number in itertools.count():
        await asyncio.sleep(PAUSE)
        if quiet.is_set():
            return
        request = f"{life} {peer} {number}"
        with contextlib.suppress(CallError):
            note("answered", request=request, answer=await call(("server", full(peer)), request, timeout=3.0))


async def ask_large() -> None:
    """Send one large message at a time, to each peer in turn. The answer is its checksum."""
    for number, peer in enumerate(itertools.cycle(peers)):
        await asyncio.sleep(0.5 * len(peers))
        if quiet.is_set():
            return
        data = random.Random(number).randbytes(LARGE // 100) * 100
        with contextlib.suppress(CallError):
            answer = await call(("server", full(peer)), data, timeout=30.0)
            note("large", right=answer == zlib.crc32(data), peer=peer)


async def tie(peer: str) -> None:
    """Stay linked with a process of the peer. When the link breaks, both ends are to get one exit signal."""
    process_flag("trap_exit", True)
    links: dict[Pid, str] = {}
    other = None
    while True:
        try:
            _, ended, _ = await receive(timeout=PAUSE if other is None else None)
        except TimeoutError:
            with contextlib.suppress(CallError):
                other = await call(("server", full(peer)), "partner", timeout=3.0)
                links[other] = f"{life} {peer} {len(links)}"
                link(other)
                note("linked", link=links[other])
                send(other, links[other])
            continue
        if ended not in links:
            return  # this node stops
        note("exit", link=links[ended])
        if ended == other:
            other = None


async def partner(caller: Any) -> None:
    """The other end. It is linked for certain once it has got the message that follows the link."""
    process_flag("trap_exit", True)
    reply(caller, self_pid())  # not earlier: an exit signal before the flag is set leaves no trace
    tied = await receive()
    if isinstance(tied, str):  # else the link has broken already
        note("linked", link=tied)
        while (await receive())[1].node != self_pid().node:  # else this node stops
            note("exit", link=tied)


async def stream(node: Node, peer: str) -> None:
    """Let the peer send back some bytes. What comes back must be their beginning, and all of them if no error comes."""
    for number in itertools.count():
        await asyncio.sleep(PAUSE)
        if quiet.is_set():
            return
        data = random.Random(number).randbytes(1 << 18)
        back = b""
        complete = False
        with contextlib.suppress(BarrelError, TimeoutError):
            async with asyncio.timeout(10), await node.streams.open("echo", full(peer)) as there:
                await there.write(data)
                await there.close()
                while chunk := await there.read(1 << 16):
                    back += chunk
                complete = True
        note("streamed", right=data == back if complete else data.startswith(back), bytes=len(back), peer=peer)


async def echo(there: Stream) -> None:
    with contextlib.suppress(StreamError):
        async for chunk in there:
            await there.write(chunk)


def open_map(node: Node) -> ReplicatedMap[Any, Any]:
    return node.maps.open("chaos", persist=True, anti_entropy_ms=2_000)


async def write(node: Node) -> None:
    """Only this node writes its keys. Each write is noted before it starts, and again when it has returned."""
    shared = open_map(node)
    for number in itertools.count():
        await asyncio.sleep(PAUSE)
        if quiet.is_set():
            return
        key = f"{name} {number * 7 % KEYS}"
        value = None if number % 5 == 4 else f"{life} {number}"
        note("write", key=key, value=value, done=False)
        if value is None:
            shared.discard(key)
        else:
            shared[key] = value
        note("write", key=key, value=value, done=True)
        shared["of all"] = f"{life} {number}"


async def lead(node: Node) -> None:
    """Take the global name whenever it is free. Two holders that meet are one too many: one of them is killed."""
    while True:
        with contextlib.suppress(BarrelError):
            if await node.global_.register_name(LEADER, self_pid(), timeout=5.0):
                await receive()
        await asyncio.sleep(0.5)


async def candidates(node: Node) -> None:
    while True:
        monitor(spawn(lead, node))
        await receive()


def resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")


async def weigh() -> None:
    while True:
        note("memory", mib=resident_bytes() >> 20)
        await asyncio.sleep(5)


# --- the program ------------------------------------------------------------------------------------------------------


def report(node: Node) -> dict[str, Any]:
    return {
        "map": dict(node.maps.open("chaos")),
        "leader": str(node.global_.whereis_name(LEADER)),
        "services": {peer: [str(service.pid) for service in node.registry.lookup(peer)] for peer in (name, *peers)},
    }


async def main() -> None:
    global ahead_ns
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async with Node(
        full(name),
        listen_port=PORT,
        cookie="chaos",
        data_dir=name,
        discovery_dir=None,
        discover=find,
        contact_nodes=[full(peer) for peer in peers],
        contact_retry_ms=1_000,
        net_ticktime_ms=4_000,
        lease_ms=4_000,
    ) as node:
        register("sink", spawn(sink))
        server = await Server.start(name="server")
        node.registry.register(name, server)
        node.streams.register_acceptor("echo", echo)
        spawn(candidates, node)
        spawn(weigh)
        for peer in peers:
            spawn(talk, peer)
        if sys.argv[2] == "full":
            spawn(write, node)
            spawn(ask_large)
            for peer in peers:
                spawn(ask, peer)
                spawn(tie, peer)
                spawn(stream, node, peer)
        shared = open_map(node)
        print("ready", flush=True)
        while line := await lines.readline():
            match line.decode().split():
                case ["quiet"]:
                    quiet.set()
                case ["clock", seconds]:
                    ahead_ns = int(seconds) * 10**9
                case ["mark", text]:
                    shared[name] = text
                case ["report"]:
                    print(json.dumps(report(node)), flush=True)


if __name__ == "__main__":
    ctypes.CDLL(None).prctl(1, signal.SIGKILL)  # PR_SET_PDEATHSIG: a frozen node dies with the run, too
    logging.basicConfig(level="INFO", stream=sys.stderr, format="%(asctime)s %(levelname)s %(name)s %(message)s")
    asyncio.run(main())
