"""``Connections`` beside dials that fail, stop or come up too late."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from contextvars import Context
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter import MAX_WANTED
from barrel_p2p.distribution.connect.connections import Connections, PeerListener
from barrel_p2p.distribution.connect.establish import Accepting, Attempt, Yielded
from barrel_p2p.distribution.connect.handshake import Connected
from barrel_p2p.distribution.flags import Flags
from barrel_p2p.distribution.limits import ServiceMessage
from barrel_p2p.distribution.pending import Pending
from barrel_p2p.errors import AuthError, BarrelError, HandshakeError, NotConnected
from barrel_p2p.net.connection import CloseReason
from barrel_p2p.net.quic_connection import QuicConnection
from barrel_p2p.options import Options
from barrel_p2p.process.backpressure.queues import SendQueues
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.types import Atom, Pid
from harness.async_tests import async_fixture
from harness.logs import apart_from_pauses

ALICE, BOB = Atom("alice@host"), Atom("bob@host")


class FakeConnection:
    """Does as much as a channel needs. ``alive`` is the answer to probes."""

    def __init__(self) -> None:
        self.closed: str | None = None
        self.sent: list[Any] = []
        self.alive: bool | Exception = True

    def send(self, control: Any, message: Any) -> int:
        self.sent.append(message.message if type(message) is ServiceMessage else message)
        return 0

    def limit_sends(self, user: Any, service: Any) -> None: ...

    def push(self) -> None: ...

    def close(self, code: int, reason: str) -> None:
        self.closed = reason

    async def probe(self, timeout: float) -> bool:
        await asyncio.sleep(0)
        if isinstance(self.alive, Exception):
            raise self.alive
        return self.alive


class MovingConnection(FakeConnection, QuicConnection):
    """Our connection to bob, whose host has another address now. The test ends the attempt to follow him."""

    is_dialer = True
    peer_address = ("10.0.0.1", 9100)

    def __init__(self) -> None:
        self.is_pinned = False
        super().__init__()
        self.address = None
        self.lost = asyncio.Event()

    async def migrate(self, timeout: float = 0, *, to: Any = None) -> None:
        await self.lost.wait()
        raise NotConnected("the connection was lost while it moved")


class FakeAccepting(Accepting):
    """A peer that calls itself bob."""

    def __init__(self, connections: Connections, creation: int = 5) -> None:
        self.did: list[str] = []
        self.name, self.creation = BOB, creation
        self.number = connections.arrived(self)

    def let_in(self, *, simultaneous: bool = False) -> None:
        self.did.append("let in")

    def turn_away(self, why: str) -> None:
        self.did.append("turned away")

    def give_way(self) -> None:
        self.did.append("yielded")

    def abort(self, why: str) -> None:
        self.did.append("aborted")


class Handshake:
    """A dial that is connected. The test lets its handshake succeed or fail."""

    def __init__(self, attempt: Attempt) -> None:
        self.attempt = attempt
        self.aborted = False

    def abort(self, why: str) -> None:
        self.aborted = True


class Bench(PeerListener):
    """The connections of alice. Everything around them is a fake."""

    def __init__(self) -> None:
        self.dials: list[Handshake] = []
        self.told: list[tuple[str, Atom]] = []
        self.on_down: Callable[[], None] = lambda: None
        self.connected = asyncio.Event()
        self.connected.set()
        self.connections = Connections(ALICE, Options(), Codec(), self, Random(1), Context, SendQueues())  # type: ignore[arg-type]
        self.connections.listen(self)

    async def dial(self, attempt: Attempt) -> Handshake:
        await self.connected.wait()
        self.dials.append(Handshake(attempt))
        return self.dials[-1]

    def channel(self, creation: int = 5) -> Channel:
        connected = Connected(BOB, Flags(0), Flags(0), creation)
        options = Options(send_high_water=1000, send_hard_limit=2000)
        return Channel(FakeConnection(), connected, None, self.connections, self, options, Pid(ALICE, 0, 0, 1))  # type: ignore[arg-type]

    def received(self, channel: Channel, batch: Any) -> None: ...

    def peer_up(self, channel: Channel) -> None:
        self.told.append(("up", channel.name))

    def peer_down(self, channel: Channel, reason: str, *, lost: bool) -> None:
        self.told.append(("down", channel.name, reason))
        self.on_down()

    def peer_unreachable(self, peer: Atom) -> None:
        self.told.append(("unreachable", peer))

    async def connected_by_bob(self, creation: int = 5) -> Channel:
        accepting = FakeAccepting(self.connections, creation)
        self.connections.peer_named(accepting)
        channel = self.channel(creation)
        self.connections.accepted(accepting, channel)
        assert self.connections.up(BOB) is channel
        return channel


@asynccontextmanager
async def new_bench() -> AsyncIterator[Bench]:
    yield Bench()
    await asyncio.sleep(0)
    assert asyncio.all_tasks() == {asyncio.current_task()}, "tasks left behind"


def run(story: Callable[..., Awaitable[Any]], *arguments: Any, **options: Any) -> None:
    """Run ``story`` within ``new_bench``, from a test that is not async."""

    async def main() -> None:
        async with new_bench(*arguments, **options) as given:
            await story(given)

    asyncio.run(main())


@async_fixture
async def bench() -> AsyncIterator[Bench]:
    async with new_bench() as bench:
        yield bench


async def turn(times: int = 5) -> None:
    for _ in range(times):
        await asyncio.sleep(0)


async def test_a_stop_ends_a_dial_and_tells_who_waits_for_it(bench: Bench) -> None:
    bench.connected.clear()
    waiting = asyncio.create_task(bench.connections.connect(BOB))
    await turn()
    await bench.connections.close()
    with pytest.raises(NotConnected, match="stopped"):
        await waiting
    too_late = bench.connections.to(BOB)
    await turn()
    assert isinstance(too_late, Pending) and isinstance(too_late.future.exception(), NotConnected)


@pytest.mark.parametrize("stopped", [True, False])
async def test_a_dial_that_comes_up_although_it_was_given_up_is_closed(bench: Bench, stopped: bool) -> None:
    bench.connections.to(BOB)
    await turn()
    handshake = bench.dials[0]
    if stopped:
        await bench.connections.close()
    else:
        bench.connections.peer_named(FakeAccepting(bench.connections))
    assert handshake.aborted
    late = bench.channel()
    handshake.attempt.up(late)
    assert late.connection.closed and bench.connections.channels == {}
    assert ("up", BOB) not in bench.told
    await bench.connections.close()


async def test_a_send_while_the_peer_is_let_in_waits_for_it_and_does_not_dial(bench: Bench) -> None:
    accepting = FakeAccepting(bench.connections)
    bench.connections.peer_named(accepting)
    pending = bench.connections.to(BOB)
    assert isinstance(pending, Pending)
    pending.send(None, (22, 1, 2), "hello")
    await turn()
    assert bench.dials == []
    channel = bench.channel()
    bench.connections.accepted(accepting, channel)
    assert channel.connection.sent == ["hello"]  # type: ignore[attr-defined]

    bench.connections.channel_closed(channel, CloseReason("timeout", 0, "silence"))
    assert bench.told == [("up", BOB), ("down", BOB, "net_tick_timeout")]


async def test_a_dial_that_yields_waits_for_the_peer(bench: Bench) -> None:
    waiting = asyncio.create_task(bench.connections.connect(BOB))
    await turn()
    bench.dials[0].attempt.failed(Yielded("the peer's own dial goes on"))
    await turn()
    assert len(bench.dials) == 1 and not waiting.done()
    channel = await bench.connected_by_bob()
    assert await waiting is channel
    await bench.connections.close()


async def test_a_connection_without_a_name_ends_with_the_node(bench: Bench) -> None:
    stranger = FakeAccepting(bench.connections)
    await bench.connections.close()
    assert stranger.did == ["aborted"]
    late = FakeAccepting(bench.connections)
    bench.connections.peer_named(late)
    assert late.did == ["aborted"]


@pytest.mark.parametrize("fails", [True, False])
async def test_a_peer_whose_address_changed_is_let_in_if_we_cannot_follow_it(
    fails: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async with new_bench() as bench:
        channel = await bench.connected_by_bob()
        moving = channel.connection = MovingConnection()  # type: ignore[misc]
        accepting = FakeAccepting(bench.connections)
        accepting.connection = SimpleNamespace(peer_address=("10.0.0.2", 5000))  # type: ignore[misc, assignment]
        bench.connections.peer_named(accepting)
        await turn()
        if fails:
            bench.connections.accept_failed(accepting)
        moving.lost.set()
        bench.connections.channel_closed(channel, CloseReason("timeout", 0, "silence"))
        await turn()
        assert accepting.did == ([] if fails else ["let in"])
        await bench.connections.close()

    assert apart_from_pauses(caplog) == []


async def test_a_probe_that_fails_by_a_bug_does_not_lock_the_name(caplog: pytest.LogCaptureFixture) -> None:
    async with new_bench() as bench:
        channel = await bench.connected_by_bob(creation=5)
        connection = channel.connection
        connection.alive = RuntimeError("bug")  # type: ignore[attr-defined]
        first = FakeAccepting(bench.connections, 6)
        bench.connections.peer_named(first)
        await turn()
        assert first.did == ["turned away"] and bench.connections.up(BOB) is channel

        connection.alive = False  # type: ignore[attr-defined]
        second = FakeAccepting(bench.connections, 6)
        bench.connections.peer_named(second)
        await turn()
        assert second.did == ["let in"] and not connection.closed
        bench.connections.accepted(second, bench.channel(creation=6))
        assert connection.closed and bench.told[-2:] == [("down", BOB, "connection_closed"), ("up", BOB)]
        await bench.connections.close()

    assert "bug" in caplog.text


def test_a_queue_that_fails_half_way_is_no_silent_gap(caplog: pytest.LogCaptureFixture) -> None:
    async def story(bench: Bench) -> None:
        waiting = asyncio.create_task(bench.connections.connect(BOB))
        await turn()
        pending = bench.connections.to(BOB)
        assert isinstance(pending, Pending)
        pending.send(None, (22, 1, 2), "hello")
        channel = bench.channel()

        def broken(control: Any, message: Any) -> int:
            raise RuntimeError("bug")

        channel.connection.send = broken  # type: ignore[method-assign]
        bench.dials[0].attempt.up(channel)
        assert await waiting is channel and not pending.gate.closed
        assert bench.told == [("up", BOB), ("down", BOB, "shutdown")]
        assert channel.connection.closed and bench.connections.channels == {}
        await bench.connections.close()

    run(story)
    assert "bug" in caplog.text


async def test_a_dial_that_fails_by_a_bug_is_told(caplog: pytest.LogCaptureFixture) -> None:
    async with new_bench() as bench:

        async def broken(attempt: Attempt) -> Any:
            raise RuntimeError("bug")

        bench.dial = broken
        with pytest.raises(BarrelError, match="bug"):
            await bench.connections.connect(BOB)
        assert bench.told == [("unreachable", BOB)]

    assert "bug" in caplog.text


async def test_that_a_node_is_away_is_told_once_at_info(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    async with new_bench() as bench:

        async def nobody(attempt: Attempt) -> Any:
            raise NotConnected("nobody listens there", "unreachable")

        bench.dial = nobody

        async def levels(dials: int) -> list[str]:
            caplog.clear()
            for _ in range(dials):
                with pytest.raises(NotConnected):
                    await bench.connections.connect(BOB)
            return [record.levelname for record in caplog.records if "no connection to" in record.getMessage()]

        assert await levels(3) == ["INFO", "DEBUG", "DEBUG"]
        channel = await bench.connected_by_bob()
        channel.closed(CloseReason("application", 0, "the node stops"))
        assert await levels(2) == ["DEBUG", "DEBUG"], "its loss was told"
        await bench.connected_by_bob(6)
        bench.connections.disconnect(BOB)
        assert await levels(2) == ["INFO", "DEBUG"], "it was there when we left"


async def test_messages_to_an_unreachable_node_are_not_logged_one_by_one(caplog: pytest.LogCaptureFixture) -> None:
    """A process that sends every few milliseconds filled the log."""

    caplog.set_level(logging.INFO)
    async with new_bench() as bench:
        failures: list[BarrelError] = [NotConnected("nobody listens there", "unreachable")] * 20
        failures += [HandshakeError("bad_cookie", "the cookies differ"), NotConnected("silence", "no_answer")] * 10

        async def nobody(attempt: Attempt) -> Any:
            raise failures.pop(0)

        bench.dial = nobody
        with pytest.raises(NotConnected):
            await bench.connections.connect(BOB)
        while failures:
            bench.connections.to(BOB).send(None, (2, 0, 1), "news")
            await turn()
        await bench.connected_by_bob()

    assert [(r.levelname, r.getMessage()) for r in caplog.records if BOB in r.getMessage()] == [
        ("INFO", f"no connection to {BOB}: nobody listens there"),
        ("WARNING", f"no connection to {BOB}: nobody listens there; queued messages lost: 1"),
        ("WARNING", f"no connection to {BOB}: the cookies differ; queued messages lost: 1"),
        ("INFO", f"{BOB} is back; queued messages lost meanwhile: 39"),
    ]


@pytest.mark.parametrize(
    ("error", "level"),
    [
        (NotConnected("nobody listens there", "unreachable"), "INFO"),
        (AuthError("closed", "it closed the connection"), "INFO"),
        (AuthError("key_mismatch", "somebody else uses the name"), "WARNING"),
    ],
)
async def test_a_client_that_has_left_is_no_warning(
    caplog: pytest.LogCaptureFixture, error: BarrelError, level: str
) -> None:
    """A late reply to a client dialled it, and filled the log of the server with warnings."""
    client = Atom(f"client-{'0a' * 16}@127.0.0.1")

    caplog.set_level(logging.INFO)
    async with new_bench() as bench:

        async def nobody(attempt: Attempt) -> Any:
            raise error

        bench.dial = nobody
        bench.connections.to(client).send(None, (2, 0, 1), "reply")
        for _ in range(5):
            await turn()

    assert [r.levelname for r in caplog.records if client in r.getMessage()] == [level]


async def test_who_waits_for_too_many_nodes_is_told_that_one_is_unreachable(bench: Bench) -> None:
    bench.connected.clear()
    for i in range(MAX_WANTED):
        bench.connections.to(Atom(f"n{i}@host"))
    pending = bench.connections.to(BOB)
    assert bench.told == [], "not before a link or monitor could be noted"
    await turn(1)
    assert bench.told == [("unreachable", BOB)]
    assert isinstance(pending, Pending) and isinstance(pending.future.exception(), NotConnected)
    with pytest.raises(NotConnected, match="too many"):
        await bench.connections.connect(BOB)
    await bench.connections.close()


async def test_what_is_sent_while_one_connection_replaces_another_goes_over_the_new_one(bench: Bench) -> None:
    """A process that is told of the end of the old channel may monitor a remote process at once."""

    old = await bench.connected_by_bob()
    bench.on_down = lambda: bench.connections.to(BOB).send(None, (19, 1, 2, 3), "monitor")
    new = await bench.connected_by_bob()
    assert new is not old and new.connection.sent == ["monitor"]  # type: ignore[attr-defined]
    await turn()
    assert bench.told == [("up", BOB), ("down", BOB, "connection_closed"), ("up", BOB)]
    assert bench.dials == [], "there is a connection"
    await bench.connections.close()


async def test_monitors_and_messages_of_services_do_not_count_as_lost(caplog: pytest.LogCaptureFixture) -> None:
    async with new_bench() as bench:
        pending = bench.connections.to(BOB)
        pending.send_to_name(None, BOB, "a question that its service repeats")
        pending.send(None, (19, 0, 1, 2))
        pending.send(None, (2, 0, 1), "news")
        await bench.connections.close()
    assert "queued messages lost: 1" in caplog.text
