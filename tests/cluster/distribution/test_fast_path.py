"""The fast path in Rust does the same as its twins in Python, and it takes the usual cases."""

from __future__ import annotations

import asyncio
import gc
import random
import sys
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

from barrel_p2p import (
    NOREPLY,
    Atom,
    Exit,
    GenServer,
    Node,
    Pid,
    Reference,
    Refused,
    call,
    exit,
    method,
    monitor,
    receive,
    reply,
    self_pid,
    send,
    spawn,
)
from barrel_p2p._native import Waiter
from barrel_p2p.errors import BarrelError
from barrel_p2p.process.call import alias_tag
from barrel_p2p.process.current import current_process
from barrel_p2p.process.process import Process
from barrel_p2p.process.signals import Monitor
from barrel_p2p.term.types import ImproperList
from harness import slow_path
from harness.cluster import Cluster, new_cluster, run
from harness.internals import runtime_of
from harness.waiting import until

pytestmark = [pytest.mark.usefixtures("carrier"), pytest.mark.skipif(slow_path.EVERYWHERE, reason="no fast path")]

NO_TERM = lambda: None  # noqa: E731


class Server(GenServer):
    async def init(self) -> None:
        self.held: list[Any] = []

    @method(concurrent=True)
    async def listed(self, item: Any) -> list[Any]:
        return [item]

    async def handle_call(self, request: Any, from_: Any) -> Any:
        match request:
            case "hold":
                self.held.append(from_)
                return NOREPLY
            case "release":
                while self.held:
                    reply(self.held.pop(), "released")
            case "refuse":
                raise Refused("no")
            case "crash":
                raise ValueError("asked to")
            case "no term":
                return NO_TERM
        return request

    async def handle_info(self, message: Any) -> None:
        pass


class BoundedServer(Server):
    max_mailbox = 2


async def echo() -> None:
    while True:
        sender, message = await receive()
        send(sender, message)


class Bench:
    """Two nodes that do what a seed says. ``state`` describes them without pids, references and times."""

    def __init__(self, alice: Node, bob: Node, seed: int) -> None:
        self.nodes = (bob, alice)
        self.rng = random.Random(seed)
        self.processes: list[Process] = []
        self.servers: list[Any] = [("nobody", bob.name)]
        self.receivers: list[Any] = [("nobody", bob.name)]
        self.seen: dict[Pid, list[Any]] = {}  # messages and results, by process
        self.echo = spawn(echo, node=bob)

    async def step(self) -> None:
        """Do one thing, and wait for all that follows from it."""
        rare = [self.start_server, self.start_receiver, self.start_receiver, self.kill]
        await self.rng.choice(rare + [self.send, self.call] * 4)()
        for _ in range(5):
            send(self.echo, (self_pid(), "over"))
            await receive()
            await asyncio.sleep(0)

    async def start_server(self) -> None:
        node, name = self.rng.choice([*self.nodes, self.nodes[0]]), f"server{len(self.processes)}"
        pid = await self.rng.choice([Server, Server, BoundedServer]).start(node=node, name=name)
        self.servers += [self.note(pid), (name, node.name)]

    async def start_receiver(self) -> None:
        async def takes(count: int) -> None:
            for _ in range(count):
                self.see(await receive())
            if count == 0:
                await asyncio.Event().wait()

        node, name = self.rng.choice([self.nodes[0], None]), self.rng.choice([None, f"receiver{len(self.processes)}"])
        bound = self.rng.choice([{}, {}, {"max_mailbox": 2, "when_full": "drop"}])
        pid = self.note(spawn(takes, self.rng.choice([0, 2, 100]), node=node, name=name, **bound))
        former = Pid(pid.node, pid.id, pid.serial + 1, pid.creation)
        self.receivers += [pid, Pid(pid.node, pid.id, pid.serial, pid.creation), former]
        self.receivers += [(name, pid.node)] if name else []

    async def kill(self) -> None:
        if self.processes:
            exit(self.rng.choice(self.processes[-8:]).pid, "kill")

    async def send(self) -> None:
        async def sends(to: Any, message: Any, times: int) -> None:
            for _ in range(times):
                try:
                    send(to, message)
                except BarrelError as error:
                    self.see(error)

        late_reply = (alias_tag(runtime_of(self.nodes[1]).reference()), 1)
        message = self.rng.choice([1, None, ("two", "parts"), late_reply, NO_TERM])
        self.note(spawn(sends, self.rng.choice(self.receivers[-8:]), message, self.rng.choice([1, 3])))

    async def call(self) -> None:
        async def calls(to: Any, request: Any, timeout: float | None) -> None:
            try:
                self.see(await call(to, request, timeout))
            except BarrelError as error:
                self.see(error)

        request = self.rng.choice([1, 2, 3, 4, "hold", "hold", "release", "refuse", "crash", "no term", NO_TERM])
        to, timeout = self.rng.choice(self.servers[-4:]), self.rng.choice([None, 600, 600.0])
        self.note(spawn(calls, to, request, timeout, max_mailbox=self.rng.choice([None, None, None, 2])))

    def note(self, pid: Pid) -> Pid:
        self.processes += filter(None, (runtime_of(node).find(pid) for node in self.nodes))
        return pid

    def see(self, what: Any) -> None:
        self.seen.setdefault(self_pid(), []).append(what)

    def state(self) -> dict[str, Any]:
        state: dict[str, Any] = {}
        for number, process in enumerate(self.processes):
            state |= {f"{number}.{slot}": self.plain(getattr(process, slot)) for slot in Process.__slots__}
            state[f"{number} has seen"] = self.plain(self.seen.get(process.pid))
            state[f"{number} is known"] = process.pid.id in process.runtime.processes
        for node in self.nodes:
            runtime = runtime_of(node)
            peers = runtime.peers.values()
            tables = [runtime.watching, runtime.aliases, *(p.watching for p in peers), *(p.watched for p in peers)]
            state[f"tables of {node.name}"] = [self.plain(table) for table in tables if table]
            state[f"timeouts of {node.name}"] = len(runtime.deadlines._queues.get(600, ()))
        return state

    def plain(self, value: Any) -> Any:
        match value:
            case None | bool() | int() | str():
                return value
            case Pid():
                return next((f"pid {n}" for n, one in enumerate(self.processes) if one.pid == value), "pid")
            case Process():
                return self.plain(value.pid)
            case Monitor():
                fields = {field: getattr(value, field) for field in Monitor.__struct_fields__}
                return self.plain(fields | {"limit": value.limit is not None})
            case Waiter():
                return f"waiter, done: {value.done()}"
            case dict():
                return [(self.plain(key), self.plain(item)) for key, item in value.items()]
            case tuple() | list() | deque():
                return [self.plain(item) for item in value]
            case ImproperList() | Reference() | bytes():
                return "reference"
        return type(value).__name__


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_both_paths_leave_the_same_state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    def states(directory: Path) -> list[dict[str, Any]]:
        found = []

        async def story(cluster: Cluster) -> None:
            bob, alice = await cluster.node("bob"), await cluster.node("alice")
            await alice.connect(bob.name)
            await alice.global_.sync()
            world = Bench(alice, bob, seed)
            for _ in range(80):
                await world.step()
                found.append(world.state())

        run(story, directory)
        return found

    fast = states(tmp_path / "fast")
    slow_path.use(monkeypatch)
    for step, (rust, python) in enumerate(zip(fast, states(tmp_path / "slow"), strict=True)):
        assert rust == python, f"after step {step}"


async def round_trip(bob: Node, echo: Pid, server: Pid) -> None:
    send(echo, (self_pid(), 1))
    await receive()


async def call_by_pid(bob: Node, echo: Pid, server: Pid) -> None:
    await call(server, 1)


async def concurrent_call(bob: Node, echo: Pid, server: Pid) -> None:
    assert await Server.at(server).listed(1) == [1]


async def call_by_name(bob: Node, echo: Pid, server: Pid) -> None:
    await call(("server", bob.name), 1)


async def short_process(bob: Node, echo: Pid, server: Pid) -> None:
    spawn(asyncio.sleep, 0)
    await asyncio.sleep(0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("work", "twins"),
    [
        (round_trip, {"Runtime.send", "SignalsIn._send", "Process.put"}),
        (call_by_pid, {"_begin_call", "SignalsIn._call", "Signals.answer_remote", "Signals.answer_in", "end_call"}),
        (call_by_name, {"find_server", "SignalsIn._call"}),
        (concurrent_call, {"SignalsOut.encode_answer", "Signals.answer_remote"}),
        (short_process, {"Runtime.spawn"}),
    ],
)
@pytest.mark.parametrize("is_fast", [True, False])
async def test_usual_work_needs_no_twin(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    work: Callable[..., Awaitable[None]],
    twins: set[str],
    is_fast: bool,
) -> None:
    """A fast path that declines everything would pass all other tests."""
    called: Counter[str] = Counter()
    if not is_fast:
        slow_path.use(monkeypatch)

    def count(frame: FrameType, event: str, argument: Any) -> None:
        called[frame.f_code.co_qualname] += event == "call"

    async with new_cluster(tmp_path) as cluster:
        bob, alice = await cluster.node("bob"), await cluster.node("alice")
        await alice.connect(bob.name)
        others = spawn(echo, node=bob), await Server.start(name=Atom("server"), node=bob)
        sys.setprofile(count)
        try:
            for _ in range(200):
                await work(bob, *others)
        finally:
            sys.setprofile(None)

    assert {twin for twin in twins if called[twin] >= 100} == (set() if is_fast else twins)


async def test_a_process_that_returns_ends_like_one_that_exits(cluster: Cluster) -> None:
    async def ends(by_exit: bool) -> None:
        await receive()
        if by_exit:
            raise Exit(Atom("normal"))

    node = await cluster.node("alice")
    rust, python = (runtime_of(node).find(spawn(ends, by_exit)) for by_exit in (False, True))
    for process in (rust, python):
        send(process.pid, "end")
    await until(lambda: not runtime_of(node).find(rust.pid) and not runtime_of(node).find(python.pid))
    different = {slot for slot in Process.__slots__ if getattr(rust, slot) != getattr(python, slot)}
    assert different - {"slice_end"} == {"coro", "pid"}  # Each has read the clock.


async def test_a_finalizer_may_end_a_monitor_in_the_middle_of_a_call(tmp_path: Path) -> None:
    class Watch:
        def __init__(self, process: Process, pid: Pid) -> None:
            self.end, self.cycle = partial(process.runtime.demonitor, process, monitor(pid)), self

        def __del__(self) -> None:
            self.end()

    thresholds = gc.get_threshold()
    try:
        async with new_cluster(tmp_path) as cluster:
            bob, alice = await cluster.node("bob"), await cluster.node("alice")
            await alice.connect(bob.name)
            await alice.global_.sync()
            server = await Server.start(node=bob)
            for allocations in range(1, 15):
                await call(server, 1)
                gc.collect(0)
                Watch(current_process(), server)
                gc.set_threshold(gc.get_count()[0] + allocations)
                assert await call(server, 2) == 2
                gc.set_threshold(*thresholds)
                gc.collect(1)
    finally:
        gc.set_threshold(*thresholds)


async def test_the_largest_number_of_the_machine_is_a_valid_limit(cluster: Cluster) -> None:
    """The interpreter returns that number for an error, too."""

    bob = await cluster.node("bob")
    alice = await cluster.node("alice", send_high_water=2**64 - 1, send_hard_limit=2**65)
    await alice.connect(bob.name)
    server = await Server.start(node=bob)
    assert [await call(server, number) for number in (1, 2)] == [1, 2]
