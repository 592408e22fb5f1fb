"""The program of a node under test: it runs the functions that the test sends, and reports what its processes hear.

Each function gets the node as its first argument, and runs as a process of it. The test's own connection is a socket
pair, so it causes no traffic between nodes, and works in a partition.
"""

from __future__ import annotations

import asyncio
import ctypes
import inspect
import logging
import os
import pickle
import socket
import time
import tracemalloc
from collections.abc import AsyncIterator, Callable
from operator import attrgetter
from pathlib import Path
from typing import Any

import barrel_p2p
from barrel_p2p import Atom, GenServer, Node, call, cast, entity, monitor, receive, self_pid, send, spawn
from barrel_p2p.pubsub.service import PubSubService
from harness.internals import service_behind, service_of

KIND = "conversation"
WAIT_S = 60  # for calls that must succeed
CLONE_NEWNET = 0x40000000

_test: asyncio.StreamWriter
_ahead_s = 0.0
_resumed = asyncio.Event()


# --- the line to the test ---------------------------------------------------------------------------------------------


def write(writer: asyncio.StreamWriter, message: Any) -> None:
    data = pickle.dumps(message)
    writer.write(len(data).to_bytes(4) + data)


async def read(reader: asyncio.StreamReader) -> AsyncIterator[Any]:
    try:
        while True:
            yield pickle.loads(await reader.readexactly(int.from_bytes(await reader.readexactly(4))))
    except (asyncio.IncompleteReadError, ConnectionError):
        return


def report(what: str, *details: Any) -> None:
    write(_test, (what, details))


class _Log(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        report("log", record.name, record.levelname, self.format(record))


def main(line: socket.socket, namespace: str, directory: Path, ahead_s: float, *start: Any) -> None:
    with open(f"/run/netns/{namespace}") as file:
        assert ctypes.CDLL(None).setns(file.fileno(), CLONE_NEWNET) == 0
    os.chdir(directory)
    real = time.time_ns  # Linux has one wall clock for all namespaces, so the program gets a clock of its own
    time.time_ns = lambda: real() + int(_ahead_s * 1e9)
    time.time = lambda: time.time_ns() / 1e9
    set_clock(None, ahead_s)
    asyncio.run(_serve(line, *start))


async def _serve(line: socket.socket, name: str | None, options: dict[str, Any], first: Callable[[Node], Any]) -> None:
    global _test
    reader, _test = await asyncio.open_connection(sock=line)
    logging.getLogger().addHandler(_Log(logging.WARNING))
    async with barrel_p2p.client(**options) if name is None else Node(name, **options) as node:
        first(node)
        spawn(_watch_pauses)
        report("ready", node.name)
        async for request in read(reader):
            if request == "stop":
                break
            spawn(_answer, node, *request)
    _test.close()
    await _test.wait_closed()


async def _answer(node: Node, number: int, function: Any, args: tuple[Any, ...], options: dict[str, Any]) -> None:
    try:
        if isinstance(function, str):
            result = attrgetter(function)(node)(*args, **options)
        else:
            result = function(node, *args, **options)
        report("answer", number, await result if inspect.isawaitable(result) else result, None)
    except Exception as error:
        report("answer", number, None, repr(error))


def nothing(node: Node) -> None:
    pass


# --- the machine ------------------------------------------------------------------------------------------------------


def set_clock(node: Node | None, ahead_s: float) -> None:
    global _ahead_s
    _ahead_s = ahead_s


def block(node: Node, until_exists: Path) -> None:
    """Block the event loop, as a synchronous call to a slow service does."""
    report("blocked")
    for _ in range(WAIT_S * 10):
        if until_exists.exists():
            return
        time.sleep(0.1)


async def _watch_pauses() -> None:
    """Some guarantees hold only while no host hangs for a second."""
    while True:
        began = time.monotonic()
        await asyncio.sleep(0.2)
        if time.monotonic() - began > 0.7:
            report("hung")


def sent_to(node: Node, peer: str) -> int:
    return node.statistics().peers[peer].sent_messages


# --- processes --------------------------------------------------------------------------------------------------------


class Slow(GenServer):
    """Echoes requests. It answers ``"late"`` after ``resume``, and ``"never"`` not at all."""

    async def handle_call(self, request: Any, from_: Any) -> Any:
        report("asked", request)
        if request in ("late", "never"):
            await (_resumed if request == "late" else asyncio.Event()).wait()
        return request


async def start_slow(node: Node) -> Any:
    return await Slow.start()


def start_reader(node: Node, **options: Any) -> Any:
    """Start a process that reports the first part of each message. It pauses from ``"pause"`` until ``resume``."""

    async def reader() -> None:
        while True:
            message = await receive()
            if message == "pause":
                await _resumed.wait()
            else:
                report("read", message[0])

    return spawn(reader, **options)


def resume(node: Node) -> None:
    _resumed.set()


def start_sender(node: Node, to: Any, sizes: list[int], first: Any = None) -> None:
    async def sender() -> None:
        if first is not None:
            send(to, first)
        for number, size in enumerate(sizes):
            send(to, (number, bytes(size)))
            await asyncio.sleep(0)
            report("sent", number)

    spawn(sender)


async def watch(node: Node, pids: list[Any], *, link: bool = False) -> None:
    """Report all signals that a process gets for its monitors, and its links."""

    async def watcher() -> None:
        barrel_p2p.process_flag("trap_exit", True)
        for pid in pids:
            monitor(pid)
            if link:
                barrel_p2p.link(pid)
        watching.set()
        while True:
            message = await receive()
            report("signal", message[0], *message[-2:])

    watching = asyncio.Event()
    spawn(watcher)
    await watching.wait()


def end(node: Node, pid: Any) -> None:
    barrel_p2p.exit(pid, Atom("kill"))


async def outcome(node: Node, to: Any, request: Any, timeout: float = WAIT_S) -> Any:
    """The answer to a call, or its error as ``("failed", class, text)``."""
    try:
        return await call(to, request, timeout=timeout)
    except barrel_p2p.BarrelError as error:
        return ("failed", type(error), str(error))


async def call_too_slow_a_server(node: Node, server: Any) -> tuple[Any, Any, list[Any]]:
    """The outcomes of a call that times out and of the next call, and what the mailbox holds then."""
    late = await outcome(node, server, "late", 0.5)
    report("timed out")
    next_one = await outcome(node, server, "next")
    send(self_pid(), "end")
    mailbox = []
    while (message := await receive()) != "end":
        mailbox.append(message)
    return late, next_one, mailbox


# --- entities ---------------------------------------------------------------------------------------------------------


class Conversation(GenServer):
    """Appends lines, and saves them before it answers."""

    async def init(self, key: Any, state: Any = None) -> None:
        self.key, self.lines = key, state or []
        report("started", key)

    async def handle_call(self, request: Any, from_: Any) -> Any:
        match request:
            case "pid":
                return self_pid()
            case ("add", line):
                await self._add(line)
            case ("add later", line):
                report("waiting", self.key)
                await _resumed.wait()
                await self._add(line)
            case ("add and hang", line):
                await self._add(line)
                report("waiting", self.key)
                await asyncio.Event().wait()
        return self.lines

    async def handle_cast(self, line: Any) -> None:
        await self._add(line)

    async def _add(self, line: Any) -> None:
        self.lines.append(line)
        await self.save(self.lines)


def host_entities(node: Node, **options: Any) -> None:
    node.entities.register(KIND, Conversation, **options)


def is_ready(node: Node) -> bool:
    return node.ready


def entity_owners(node: Node, keys: list[Any]) -> list[Any]:
    return [node.entities.owner(KIND, key) for key in keys]


async def ask_entities(node: Node, keys: list[Any], request: Any, timeout: float = WAIT_S) -> list[Any]:
    return await asyncio.gather(*(outcome(node, entity(KIND, key), request, timeout) for key in keys))


async def call_often(node: Node, key: Any, times: int, pid: Any = None) -> None:
    for _ in range(times):
        await call(entity(KIND, key) if pid is None else pid, "pid", timeout=WAIT_S)


async def cast_until_resumed(node: Node, keys: list[Any]) -> tuple[int, list[Any]]:
    """Cast 0, 1, 2, ... to each entity. Return how many, and the lines of each entity afterwards."""
    count = 0
    while not _resumed.is_set():
        for key in keys:
            cast(entity(KIND, key), count)
        count += 1
        await asyncio.sleep(0.25)
    return count, [await outcome(node, entity(KIND, key), "read") for key in keys]


# --- elections --------------------------------------------------------------------------------------------------------


def stand(node: Node, names: list[Any], **options: Any) -> list[Any]:
    """Start a candidate for each name."""

    async def candidate(name: Any) -> None:
        node.election.lead(name, **{"quorum": None, **options})
        while True:
            match await receive():
                case (_, name, ("elected", fence)):
                    report("elected", name, fence)

    return [spawn(candidate, name) for name in names]


def fences(node: Node, names: list[Any]) -> list[int | None]:
    return [node.election.fence(name) if node.election.is_leader(name) else None for name in names]


# --- placement --------------------------------------------------------------------------------------------------------


def places(node: Node, keys: list[Any]) -> list[Any]:
    return [node.placement.place(key) for key in keys]


def partition_owners(node: Node) -> list[Any]:
    return [node.placement.owner(partition) for partition in range(64)]


def export_members(node: Node) -> None:
    async def members() -> list[str]:
        await asyncio.sleep(2.5)  # longer than a node takes to renew its lease
        return [str(name) for name in node.placement.members()]

    node.export(members, module="shop")


# --- reminders --------------------------------------------------------------------------------------------------------


def hear_reminders(node: Node) -> None:
    async def listener() -> None:
        node.reminders.subscribe()
        while True:
            _, key, payload, token = await receive()
            report("reminder", key, payload, token)

    spawn(listener)


async def remind_all(node: Node, keys: list[Any], seconds: float, payload: Any = None) -> None:
    for key in keys:
        await node.reminders.remind_after(key, seconds, payload)


def stored_reminders(node: Node) -> list[Any]:
    return [entry.key for entry in service_behind(node.reminders).copy.entries()]


def tick_each_second(node: Node) -> None:
    """Every tenth run fails at its first attempt on each node."""
    failed = set()

    async def tick(time: Any) -> None:
        second = round(time.timestamp())
        await asyncio.sleep(0.2)
        if second % 10 == 0 and second not in failed:
            failed.add(second)
            raise OSError("the database is away")
        report("tick", second)

    node.reminders.every("tick", tick, seconds=1)


def handle_reminders(node: Node, kind: str, *, stuck: bool = False) -> None:
    async def function(key: Any, payload: Any) -> None:
        report("working", key)
        if stuck:
            await asyncio.Event().wait()

    node.reminders.handle(kind, function)


def work_on_reminders(node: Node, *, stuck: bool) -> None:
    """Follow the recipe of the documentation: set the reminder again, work, cancel it."""

    async def worker() -> None:
        node.reminders.subscribe()
        while True:
            _, key, _, _ = await receive()
            await node.reminders.remind_after(key, 2)
            report("working", key)
            if stuck:
                await asyncio.Event().wait()
            report("done", key)
            await node.reminders.cancel(key)

    spawn(worker)


# --- maps -------------------------------------------------------------------------------------------------------------

MAP = "prices eu-west"
_map: Any = None


def open_map(node: Node, **options: Any) -> None:
    global _map
    _map = node.maps.open(MAP, **options)


def put(node: Node, items: list[tuple[Any, Any]]) -> None:
    for key, value in items:
        _map[key] = value


def remove(node: Node, keys: list[Any]) -> None:
    for key in keys:
        _map.discard(key)


def contents(node: Node) -> dict[Any, Any]:
    return dict(_map.items())


def map_keys(node: Node) -> set[Any]:
    return set(_map)


def map_statistics(node: Node) -> Any:
    return _map.statistics()


def put_as_much_as_it_takes(node: Node, shape: str) -> None:
    """Put the longest or the deepest value that the map accepts."""

    def value(size: int) -> Any:
        if shape == "longest":
            return bytes(size)
        nested: Any = "leaf"
        for _ in range(size):
            nested = {"child": nested}
        return nested

    # A second map finds the limit, so that only the last value is written to the shared one.
    trial = node.maps.open(f"trial {shape}")
    low, high = 1, 1 << (21 if shape == "longest" else 12)
    while high - low > 1:
        middle = (low + high) // 2
        try:
            trial[shape] = value(middle)
            low = middle
        except ValueError:
            high = middle
    node.maps.close(f"trial {shape}")
    _map[shape] = value(low)


# --- publish/subscribe ------------------------------------------------------------------------------------------------

TOPIC = "orders:東京/2031"


def hear_topic(node: Node) -> None:
    """Report the label of each message, and for how long it was under way."""

    async def subscriber() -> None:
        node.pubsub.subscribe(TOPIC)
        report("subscribed")
        while True:
            label, published, _ = await receive()
            report("message", label, time.monotonic() - published)

    spawn(subscriber)


def publish(node: Node, labels: list[Any], size: int = 100) -> None:
    for label in labels:
        node.pubsub.broadcast(TOPIC, (label, time.monotonic(), bytes(size)))


async def join_and_publish(node: Node, contact: str, labels: list[Any]) -> None:
    await node.join(contact)
    publish(node, labels)


async def publish_steadily(node: Node, count: int, pause_s: float) -> None:
    """Small messages follow large ones, which they could overtake."""
    for number in range(count):
        publish(node, [(node.name, number)], 60_000 if number % 10 == 0 else 100)
        await asyncio.sleep(pause_s)


def count_topic(node: Node) -> None:
    """Report how many numbers have come in order, at each 10,000 and at the first that is wrong."""

    async def subscriber() -> None:
        node.pubsub.subscribe(TOPIC)
        report("subscribed")
        expected = 0
        while (number := (await receive())[0]) == expected:
            expected += 1
            if not expected % 10_000:
                report("counted", expected)
        report("wrong", expected, number)

    spawn(subscriber)


def knows_subscribers(node: Node, names: list[str]) -> bool:
    known = service_of(node, PubSubService)._interests.all()
    return set(names) <= {each.interest.incarnation[0] for each in known if each.present and each.interest.keys}


async def publish_numbers(node: Node, count: int, size: int) -> None:
    for number in range(count):
        await node.pubsub.publish(TOPIC, (number, bytes(size)))


def hang_soon(node: Node, seconds: float = 3600) -> None:
    asyncio.get_running_loop().call_soon(time.sleep, seconds)


async def ask_the_cluster(node: Node) -> None:
    """Use the features that wait for answers of other nodes."""
    await node.maps.open("unknown").synced()
    assert await node.registry.whereis("absent") is None
    assert await node.global_.register_name("scheduler", spawn(receive))


async def flood_topic(node: Node, count: int, size: int) -> tuple[int, float]:
    """Broadcast without waiting for anybody. Return the most memory that this took, and how much was dropped."""
    tracemalloc.start()
    for number in range(count):
        node.pubsub.broadcast(TOPIC, (number, 0.0, bytes(size)))
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    return peak, node.telemetry.metrics()["barrel_p2p.pubsub.dropped"].value


async def publish_to_itself(node: Node, topics: list[Any], message: Any) -> list[Any]:
    """What the mailbox holds at once after each broadcast."""
    got = []
    for topic in topics:
        node.pubsub.subscribe(topic)
        node.pubsub.broadcast(topic, message)
        got.append(await receive(timeout=0))
    return got
