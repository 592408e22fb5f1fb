"""The program of a node in an OS process of its own, which tests steer by remote calls.

It sends its port to the test once it listens. It ends when the test closes the connection. It exports the public
functions of this file as module ``member``.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import itertools
import logging
import mmap
import sys
import time
from contextlib import suppress
from multiprocessing.connection import Connection
from typing import Any

from barrel_p2p import (
    Atom,
    Entity,
    GenServer,
    Node,
    Pid,
    Stream,
    call,
    exit,
    method,
    process_flag,
    receive,
    register,
    self_pid,
    send,
    spawn,
)

node: Node


def block(seconds: float) -> str:
    """Block the event loop, as careless user code does."""
    time.sleep(seconds)
    return "unblocked"


def rss_mb() -> float:
    gc.collect()
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1]) * mmap.PAGESIZE / 1e6


def nodes() -> list[Atom]:
    return node.nodes()


async def connect(name: str) -> str:
    await node.connect(name)
    return "connected"


async def sleep_for(seconds: float) -> str:
    await asyncio.sleep(seconds)
    return "slept"


def fail(text: str) -> None:
    raise ValueError(text)


def echo_back(term: Any) -> Any:
    return term


async def _echo() -> None:
    while True:
        sender, message = await receive()
        send(sender, message)


def start_echo(name: str) -> Pid:
    pid = spawn(_echo)
    register(name, pid)
    return pid


async def _collect(expected: int, report_to: Pid, delay: float) -> None:
    """Take ``expected`` numbered messages. Report how many came, and the first one out of order."""
    wrong = None
    for i in range(expected):
        got = await receive()
        if delay:
            await asyncio.sleep(delay)
        if wrong is None and got[0] != i:
            wrong = (i, got[0])
    send(report_to, ("collected", expected, wrong))


def start_collector(expected: int, report_to: Pid, delay: float, max_mailbox: int | None) -> Pid:
    return spawn(_collect, expected, report_to, delay, max_mailbox=max_mailbox)


async def _trapper(report_to: Pid) -> None:
    process_flag("trap_exit", True)
    while True:
        message = await receive()
        if message == "stop":
            return
        send(report_to, ("trapped", message))


def start_trapper(report_to: Pid, name: str | None = None) -> Pid:
    pid = spawn(_trapper, report_to)
    if name is not None:
        register(name, pid)
    return pid


class Adder(GenServer):
    async def init(self, start: int = 0) -> None:
        self.total = start

    async def handle_call(self, request: Any, from_: Any) -> Any:
        match request:
            case "slow":
                await asyncio.sleep(0.05)
                return "slow"
            case "never":
                await asyncio.Event().wait()
            case "crash":
                raise RuntimeError("crash on request")
            case ("add", n):
                self.total += n
                return self.total
        return ("echo", request)


async def start_adder(name: str) -> Pid:
    return await Adder.start(name=name)


async def register_global(name: Any) -> bool:
    return await node.global_.register_name(name, spawn(_echo))


def global_pid_of(name: Any) -> Pid | None:
    return node.global_.whereis_name(name)


async def _hold(lock: Any, on: Atom, told: asyncio.Future[bool]) -> None:
    told.set_result(await call((Atom("global_name_server"), on), (Atom("set_lock"), (lock, self_pid()))))
    await receive()


async def take_global_lock(on: Atom) -> bool:
    """Take the lock of all global names on a node, and keep it."""
    told: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
    spawn(_hold, Atom("global"), on, told)
    return await told


async def echo_stream(stream: Stream) -> None:
    async for chunk in stream:
        await stream.write(chunk)


def expose(tag: str, port: int) -> None:
    node.streams.expose(tag, port, to=["*@*"])


async def _forward(tag: str, peer: str, told: asyncio.Future[int]) -> None:
    async with node.streams.forward(tag, peer) as port:
        told.set_result(port)
        await receive()


async def forward(tag: str, peer: str) -> int:
    told: asyncio.Future[int] = asyncio.get_running_loop().create_future()
    spawn(_forward, tag, peer, told)
    return await told


def open_map(name: str, options: dict[str, Any]) -> int:
    return len(node.maps.open(name, **options))


def map_items(name: str) -> list[tuple[Any, Any]]:
    return list(node.maps.open(name).items())


def map_put(name: str, key: Any, value: Any) -> None:
    node.maps.open(name)[key] = value


def map_write(name: str, number: int, keys: int) -> None:
    """Make the write ``number`` of a fixed sequence, which a test can compute as well."""
    key = number * 7919 % keys
    if number % 5 == 4:
        node.maps.open(name).discard(key)
    else:
        node.maps.open(name)[key] = number


async def _writer(name: str, first: int, keys: int, report_to: Pid) -> None:
    for number in itertools.count(first):
        map_write(name, number, keys)
        send(report_to, ("written", number))
        if not number % 8:
            await asyncio.sleep(0)


async def _counter(name: str, tag: str, first: int, report_to: Pid) -> None:
    for number in itertools.count(first):
        node.maps.open(name)[tag, number] = number
        send(report_to, ("counted", tag, number))
        if not number % 8:
            await asyncio.sleep(0)


def start_counter(name: str, tag: str, first: int, report_to: Pid) -> Pid:
    """Put ``(tag, first)``, ``(tag, first + 1)``, ... without end. Report each put that returned."""
    return spawn(_counter, name, tag, first, report_to)


def map_holds(name: str, counts: dict[str, int]) -> bool:
    """Whether the map holds all numbers of each tag below its count."""
    keys = node.maps.open(name)
    return all((tag, number) in keys for tag, count in counts.items() for number in range(count))


def start_writer(name: str, first: int, keys: int, report_to: Pid) -> Pid:
    """Write without end. Report each write that returned."""
    return spawn(_writer, name, first, keys, report_to)


def register_services(name: str, count: int) -> Pid:
    """Register the services ``name 0``, ``name 1``, ... for one process."""
    pid = spawn(_echo)
    for number in range(count):
        node.registry.register(f"{name} {number}", pid, {"number": number})
    return pid


def service_names() -> list[Any]:
    return node.registry.list()


def join_group(group: Any) -> Pid:
    pid = spawn(_echo)
    node.groups.join(group, pid)
    return pid


async def _candidate(name: str, quorum: int | None, report_to: Pid) -> None:
    node.election.lead(name, quorum=quorum)
    while True:
        _, name, news = await receive()
        send(report_to, (node.name, name, news))


def start_candidate(name: str, quorum: int | None, report_to: Pid) -> Pid:
    """Let a process of this node lead. It reports what it hears."""
    return spawn(_candidate, name, quorum, report_to)


class Lines(GenServer):
    """An entity that keeps lines."""

    async def init(self, key: Any, lines: list[Any] | None = None) -> None:
        self.lines = lines or []

    async def handle_call(self, request: Any, from_: Any) -> Any:
        match request:
            case ("add" | "save" as what, line):
                self.lines.append(line)
                if what == "save":
                    await self.save(self.lines)
                return len(self.lines)
            case "forget":
                self.lines = []
        return self.lines

    async def handle_cast(self, line: Any) -> None:
        self.lines.append(line)

    async def handoff(self) -> Any:
        return self.lines


async def host_lines(seed: str, always: list[Any]) -> None:
    await node.join(seed)
    node.entities.register("lines", Lines, always=always)


class Tally(Entity):
    kind = "tally"

    async def init(self, key: Any, state: int | None = None) -> None:
        self.count = state or 0

    @method(atomic=True)
    async def add(self) -> int:
        self.count += 1
        await self.save(self.count)
        return self.count


async def host_tallies() -> None:
    node.entities.register(Tally)


async def remind_after(key: str, seconds: float) -> None:
    await node.reminders.remind_after(key, seconds)


def end(pid: Pid, reason: str) -> None:
    exit(pid, Atom(reason))


async def loop_worker(seconds: float) -> None:
    await asyncio.sleep(seconds)


def run(options: dict[str, Any], test: Connection) -> None:
    logging.basicConfig(level="WARNING", stream=sys.stderr)
    asyncio.run(_serve(options, test))


def _wait_for_end(test: Connection) -> None:
    with suppress(EOFError, BrokenPipeError):
        test.recv()


async def _serve(options: dict[str, Any], test: Connection) -> None:
    global node
    async with Node(**options) as node:
        for name, function in globals().items():
            if inspect.isfunction(function) and function.__module__ == __name__ and not name.startswith(("_", "run")):
                node.export(function, module="member")
        if node.options.proto_dist == "barrel_p2p":
            node.streams.register_acceptor("echo", echo_stream)
        test.send(node.listen_address[1])
        await asyncio.to_thread(_wait_for_end, test)
