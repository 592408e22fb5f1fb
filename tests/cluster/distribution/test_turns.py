"""A peer whose messages take long to handle doesn't keep the event loop for itself."""

from __future__ import annotations

import asyncio
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path
from types import ModuleType

import pytest

from barrel_p2p import Atom, Node, call, self_pid, send
from barrel_p2p.distribution.channel import CALLS_AT_ONCE
from barrel_p2p.distribution.remote.signals_in import MAX_BATCH_S
from barrel_p2p.membership.heartbeats import HEARTBEATS
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.peer import OnLease
from barrel_p2p.membership.service import Membership
from barrel_p2p.net import inbox
from barrel_p2p.net.inbox import SLICE
from barrel_p2p.replication.driver import REPLICA
from barrel_p2p.replication.wire import SLICE_ENTRIES
from barrel_p2p.term import io_lib, maps
from harness.cluster import Cluster, new_cluster
from harness.internals import kernel_of, service_of
from harness.process.processes import Echo
from harness.waiting import until

pytestmark = pytest.mark.usefixtures("carrier")

COSTLY = Atom("costly")


@pytest.fixture
def fixed_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """Slices would grow while the test waits for a core."""
    monkeypatch.setattr(inbox, "SHARE", 0)


class Turns:
    """Counts what happens in each turn of the event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._turn = 0
        self.counts: Counter[int] = Counter()
        self._count_turn()

    def _count_turn(self) -> None:
        self._turn += 1
        self._timer = self._loop.call_soon(self._count_turn)

    def work(self, seconds: float) -> None:
        self.counts[self._turn] += 1
        end = time.perf_counter() + seconds
        while time.perf_counter() < end:
            pass

    async def until(self, condition: Callable[[], bool]) -> int:
        """Return the most that happened in one turn."""
        await until(condition)
        self._timer.cancel()
        return max(self.counts.values())


@pytest.mark.slow
@pytest.mark.usefixtures("fixed_slices")
async def test_the_event_loop_turns_between_costly_messages_of_one_peer(cluster: Cluster, alice: Node) -> None:
    bob = await cluster.node("bob")
    assert await bob.ping(alice.name)
    turns, received = Turns(), []

    def receive(_: object, message: object) -> None:
        received.append(message)
        turns.work(6 * MAX_BATCH_S)

    kernel_of(alice).signals_in.deliver_to(COSTLY, receive)
    for number in range(60):
        send((COSTLY, alice.name), number)
    assert await turns.until(lambda: len(received) == 60) < 10
    assert received == list(range(60))


@pytest.mark.slow
@pytest.mark.usefixtures("fixed_slices")
async def test_the_event_loop_turns_while_a_large_delta_is_merged(cluster: Cluster) -> None:
    """Messages behind the delta wait until it is merged. Then the peer is read again."""

    alice, bob = await cluster.neighbours("alice", "bob")
    turns, values = Turns(), []

    def validate(value: object) -> bool:
        values.append(value)
        turns.work(SLICE)
        return True

    alice.maps.open("m", validator=validate)
    to = (Atom("barrel_p2p_map_replica$m"), alice.name)
    last = 3 * SLICE_ENTRIES
    live = {
        number: (Atom("value"), number, {(bob.name, (Atom("timestamp"), 1, 0)): True}) for number in range(last + 1)
    }
    for part in (dict(islice(live.items(), last)), {last: live[last]}):
        send(to, (REPLICA, (Atom("full_sync"), bob.name, part)))
    assert await turns.until(lambda: len(values) == len(live)) <= SLICE_ENTRIES
    assert values == list(live)
    assert await bob.ping(alice.name)


@pytest.mark.slow
async def test_a_closed_connection_keeps_no_delta_that_is_not_merged_yet(cluster: Cluster, alice: Node) -> None:
    """A member could fill the memory by connecting again and again."""

    bob = await cluster.node("bob")
    values = []

    def validate(value: object) -> bool:
        values.append(value)
        time.sleep(SLICE)
        return True

    alice.maps.open("m", validator=validate)
    to = (Atom("barrel_p2p_map_replica$m"), alice.name)
    live = {number: (Atom("value"), 1, {(bob.name, (Atom("timestamp"), 1, 0)): True}) for number in range(5000)}
    assert await bob.ping(alice.name)
    send(to, (REPLICA, (Atom("full_sync"), bob.name, live)))
    await until(lambda: values)
    alice.disconnect(bob.name)
    merged = len(values)
    await until(lambda: not kernel_of(alice).carrier.scheduler._queue)
    assert len(values) == merged < len(live)


async def test_no_message_overtakes_a_large_delta(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    copy, seen = alice.maps.open("m"), []
    kernel_of(alice).signals_in.deliver_to(COSTLY, lambda *_: seen.append(len(copy)))
    live = {number: (Atom("value"), 1, {(bob.name, (Atom("timestamp"), 1, 0)): True}) for number in range(60)}
    send((Atom("barrel_p2p_map_replica$m"), alice.name), (REPLICA, (Atom("full_sync"), bob.name, live)))
    send((COSTLY, alice.name), "look")
    await until(lambda: seen)
    assert seen == [60]


async def test_busy_processes_do_not_starve_the_peers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each step of the peers takes a millisecond of a clock that the test moves."""
    spent: list[float] = []
    monkeypatch.setattr(inbox, "perf_counter", lambda: sum(spent))

    turns = inbox.Scheduler(asyncio.get_running_loop())
    for _ in range(100):
        turns.queue(lambda: spent.append(0.001))
    spent.append(0.04)  # a process
    await asyncio.sleep(0)
    assert spent.count(0.001) == 10


@pytest.mark.slow
@pytest.mark.usefixtures("fixed_slices")
async def test_the_event_loop_turns_while_thousands_of_nodes_appear_and_vanish(cluster: Cluster, alice: Node) -> None:
    bob = await cluster.node("bob")
    assert await bob.ping(alice.name)
    turns, alive = Turns(), set()

    def watch(change: NodeAlive | NodeDead) -> None:
        turns.work(SLICE)
        (alive.add if isinstance(change, NodeAlive) else alive.remove)(change.node)

    service_of(alice, Membership).watch(OnLease(watch))
    names = [Atom(f"n{number}@nowhere") for number in range(200)]
    number = kernel_of(alice).wall_ms()
    send((HEARTBEATS, alice.name), dict.fromkeys(names, (number, 60000, 1)))
    assert await turns.until(lambda: len(alive) == 200) < 10
    send((HEARTBEATS, alice.name), dict.fromkeys(names, (number + 1, 0, 1)))
    await until(lambda: not alive)


async def test_work_that_fails_does_not_end_the_turns(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with new_cluster(tmp_path) as cluster:
        turns = kernel_of(await cluster.node("alice")).carrier.scheduler
        done = asyncio.Event()
        turns.queue([].pop)
        turns.queue(done.set)
        await until(done.is_set)

    assert "IndexError" in caplog.text


@pytest.fixture
def no_forced_switch() -> Iterator[None]:
    """A thread keeps the interpreter until it gives way by itself."""
    before = sys.getswitchinterval()
    sys.setswitchinterval(60)
    yield
    sys.setswitchinterval(before)


@pytest.mark.slow
@pytest.mark.usefixtures("no_forced_switch")
@pytest.mark.parametrize(("module", "function"), [(io_lib, "_directive"), (maps, "exact_key")])
async def test_the_event_loop_turns_while_a_thread_works_for_a_peer(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, module: ModuleType, function: str
) -> None:
    """One thread decodes a map with colliding keys, and another one formats a long text."""
    count = 20_000
    colliding = maps.TermMap((number * (2**61 - 1), 1) for number in range(count))
    request = (Atom("put_chars"), Atom("unicode"), Atom("io_lib"), Atom("format"), [b"~i" * count, [0] * count])

    alice = await cluster.node("alice")
    bob = await cluster.node("bob")
    assert await bob.ping(alice.name)
    turns, real = Turns(), getattr(module, function)

    def counted(*args: object) -> object:
        turns.work(0)
        return real(*args)

    send(("nobody", alice.name), colliding)
    send(("user", alice.name), (Atom("io_request"), self_pid(), 1, request))
    monkeypatch.setattr(module, function, counted)
    assert await turns.until(lambda: turns.counts.total() >= count) < count


async def test_many_calls_leave_before_the_turn_is_over(cluster: Cluster, alice: Node) -> None:
    """The other node can begin with them while this one sends more."""

    bob = await cluster.node("bob")
    server = await Echo.start(node=bob)
    assert await alice.ping(bob.name)
    connection = kernel_of(alice).connections.channels[bob.name].connection
    queued = []

    async def look() -> None:
        queued.append(connection.queued)

    calls = []
    for number in range(CALLS_AT_ONCE):  # all run in one turn
        calls.append(asyncio.create_task(call(server, number, node=alice)))
        calls.append(asyncio.create_task(look()))
    assert [answer for answer in await asyncio.gather(*calls) if answer is not None] == list(range(CALLS_AT_ONCE))
    assert queued.count(0) == 1
