"""What a node over TCP does with peers that are old, wrong, slow, many or broken: it says why, and lives on."""

from __future__ import annotations

import asyncio
import functools
import logging
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import (
    Atom,
    Node,
    Pid,
    _native,
    exit,
    monitor,
    receive,
    register,
    self_pid,
    send,
    spawn,
)
from barrel_p2p.distribution.connect import handshake_wire as wire
from barrel_p2p.distribution.connect.handshake import Connected
from barrel_p2p.distribution.flags import DEFAULT, MANDATORY, Flags
from harness.async_tests import async_fixture
from harness.costs import LoopClock
from harness.distribution.tcp_peer import NAME, Peer, config, framed, tcp_node
from harness.erlang.nodes import COOKIE, Epmd
from harness.waiting import until

HEADER = b"\x83D\0"


@asynccontextmanager
async def attacked_node(epmd: Epmd, directory: Path, **options: Any) -> AsyncIterator[Node]:
    async with asyncio.timeout(60), tcp_node(epmd, directory, **options) as py:
        register("test", self_pid())
        yield py
        await friend_gets_in(py)


@async_fixture
async def py(epmd: Epmd, tmp_path: Path) -> AsyncIterator[Node]:
    async with attacked_node(epmd, tmp_path) as py:
        yield py


async def friend_gets_in(py: Node) -> None:
    """The node still does what it should: a well-behaved peer connects and its message arrives."""
    peer = await Peer.connect(py)
    name = Atom("friend@127.0.0.1")
    assert isinstance(await peer.shake(py, config(COOKIE, name)), Connected)
    peer.message((6, Pid(name, 1, 0, 5), Atom(""), Atom("test")), Atom("hello"))
    assert await receive(match=lambda m: m == "hello", timeout=5)
    peer.close()


# --- handshakes that fail ---------------------------------------------------------------------------------------------


async def test_a_missing_flag_is_named(py: Node, caplog: pytest.LogCaptureFixture) -> None:
    for flag in MANDATORY:
        caplog.clear()
        peer = await Peer.connect(py)
        lacking = DEFAULT & ~Flags.MANDATORY_25_DIGEST & ~flag
        answer = await peer.shake(py, config(COOKIE, flags=lacking))
        assert not isinstance(answer, Connected) and answer.reason == "not_allowed"
        await peer.ended()
        assert flag.name is not None and f"distribution flags {flag.name}." in caplog.text


async def test_an_old_handshake_is_refused(py: Node, caplog: pytest.LogCaptureFixture) -> None:
    peer = await Peer.connect(py)
    old = b"n\0\x05\x07\xff\xff\xffold@127.0.0.1"
    peer.writer.write(len(old).to_bytes(2, "big") + old)
    assert await peer.ended() == b"\0\x0csnot_allowed"
    assert "OTP 25 or newer is needed" in caplog.text


async def test_a_wrong_cookie_is_refused(py: Node, caplog: pytest.LogCaptureFixture) -> None:
    peer = await Peer.connect(py)
    assert not isinstance(await peer.shake(py, config("guessed")), Connected)
    assert "has another cookie" in caplog.text
    assert py.nodes() == []


@pytest.mark.parametrize("data", [b"GET / HTTP/1.1\r\n\r\n", b"\xff" * 100, b"\0\x01N", b"\0\x03xyz"])
async def test_what_is_no_handshake_is_refused(py: Node, data: bytes) -> None:
    peer = await Peer.connect(py)
    peer.writer.write(data)
    await peer.ended()


async def test_a_flood_of_connects_is_bounded_and_passes(epmd: Epmd, tmp_path: Path) -> None:
    async with attacked_node(epmd, tmp_path, max_unauthenticated=16, setup_timeout_ms=600_000) as py:
        peers = [await Peer.connect(py) for _ in range(300)]
        endings = [asyncio.create_task(peer.ended(timeout=60)) for peer in peers]
        await until(lambda: sum(ending.done() for ending in endings) >= 300 - 16)
        assert sum(ending.done() for ending in endings) == 300 - 16, "turned away long before their timeout"
        assert py.statistics().metrics["barrel_p2p.dist.strangers"].value == 16
        for peer in peers:
            peer.close()
        await asyncio.gather(*endings)
        await until(lambda: py.statistics().metrics["barrel_p2p.dist.strangers"].value == 0)


async def test_an_address_whose_handshakes_fail_is_turned_away_and_others_are_not(
    epmd: Epmd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_native, "TcpGate", functools.partial(_native.TcpGate, burst=4, per_second=0))

    async with attacked_node(epmd, tmp_path) as py:
        py.monitor_nodes()
        for _ in range(10):
            peer = await Peer.connect(py, "127.0.0.2")
            assert isinstance(await peer.shake(py, config(COOKIE)), Connected)
            peer.close()
            assert await receive(match=lambda m: m == ("nodedown", NAME), timeout=5)
        for tries in range(1, 7):
            peer = await Peer.connect(py, "127.0.0.2")
            assert not isinstance(await peer.shake(py, config("guessed")), Connected)
            metrics = py.statistics().metrics
            begun = metrics["barrel_p2p.dist.handshakes"].series
            assert begun[("incoming", "ok")] == 10
            assert sum(begun.values()) == 10 + min(tries, 4)
            turned_away = metrics["barrel_p2p.dist.turned_away"].series
            assert turned_away == {("refused_address",): max(0, tries - 4), ("refused_load",): 0, ("gave_way",): 0}


async def test_addresses_that_hold_idle_connections_keep_nobody_out(epmd: Epmd, tmp_path: Path) -> None:
    """A newcomer gets the place of the address that holds most, as over QUIC."""

    async with attacked_node(epmd, tmp_path, max_unauthenticated=16, setup_timeout_ms=60_000) as py:
        idle = [await Peer.connect(py, f"127.0.0.{2 + number % 3}") for number in range(100)]
        await until(lambda: py.statistics().metrics["barrel_p2p.dist.strangers"].value == 16)
        for _ in range(5):
            await friend_gets_in(py)
        turned_away = py.statistics().metrics["barrel_p2p.dist.turned_away"].series
        assert turned_away[("gave_way",)] >= 1
        for peer in idle:
            peer.close()


# --- handshakes that stall --------------------------------------------------------------------------------------------


async def given_up(peer: Peer, started: float) -> bytes:
    """Wait until the node closes the connection at its ``setup_timeout_ms`` of 400, and return what came before."""
    with LoopClock() as clock:
        got = await peer.ended(timeout=30)
    assert time.monotonic() - started > 0.3 and clock.seconds < 1
    return got


@pytest.mark.parametrize("messages", [0, 1, 2])
async def test_a_dialer_that_stalls_is_let_go(epmd: Epmd, tmp_path: Path, messages: int) -> None:
    """After the connect, in the middle of its name, after its name (our challenge stays without an answer)."""

    async with attacked_node(epmd, tmp_path, setup_timeout_ms=400) as py:
        started = time.monotonic()
        peer = await Peer.connect(py)
        name = b"N" + (DEFAULT | 0).to_bytes(8, "big") + bytes(3) + b"\x05" + b"\0\x12" + NAME.encode()
        framed = len(name).to_bytes(2, "big") + name
        peer.writer.write([b"", framed[:20], framed][messages])
        got = await given_up(peer, started)
        assert got.startswith(b"\0\x03sok") == (messages == 2)


@pytest.mark.parametrize("drop", [b"\x01", b"\0\0"], ids=["bytes", "ticks"])
async def test_a_dialer_that_drips_gains_no_time(epmd: Epmd, tmp_path: Path, drop: bytes) -> None:
    async with attacked_node(epmd, tmp_path, setup_timeout_ms=400) as py:
        started = time.monotonic()
        peer = await Peer.connect(py)

        async def drip() -> None:
            while True:  # a message of 257 bytes would take thirteen seconds
                peer.writer.write(drop)
                await asyncio.sleep(0.05)

        dripping = asyncio.create_task(drip())
        await given_up(peer, started)
        dripping.cancel()


async def test_who_is_asked_whether_the_channel_is_dead_and_stalls_leaves_it(epmd: Epmd, tmp_path: Path) -> None:
    async with attacked_node(epmd, tmp_path, setup_timeout_ms=400) as py:
        first = await Peer.connect(py)
        assert isinstance(await first.shake(py, config(COOKIE)), Connected)
        second = await Peer.connect(py)
        started = time.monotonic()
        second.tell(wire.name(DEFAULT, 5, NAME))
        assert await second.told() == b"salive"
        assert await given_up(second, started) == b""
        first.message((6, Pid(NAME, 1, 0, 5), Atom(""), Atom("test")), Atom("still here"))
        assert await receive(timeout=5) == "still here"
        first.close()


@pytest.mark.slow
async def test_bytes_cut_at_every_boundary_make_the_same_channel(py: Node) -> None:
    py.monitor_nodes()
    named = wire.name(config(COOKIE).flags & ~Flags.PYTHON, 5, NAME)
    for cut in range(2 + len(named) + 21):
        peer = await Peer.connect(py)
        peer.writer.write(framed(named)[:cut])
        await asyncio.sleep(0.002)
        peer.writer.write(framed(named)[cut:])
        assert await peer.told() == b"sok"
        challenge = int.from_bytes((await peer.told())[9:13], "big")
        answer = framed(wire.answer(7, wire.digest(COOKIE.encode(), challenge)))
        late = max(0, cut - len(framed(named)))
        peer.writer.write(answer[:late])
        await asyncio.sleep(0.002)
        peer.writer.write(answer[late:])
        assert (await peer.told())[:1] == b"a"
        peer.message((6, Pid(NAME, 1, 0, 5), Atom(""), Atom("test")), cut)
        assert await receive(match=lambda m: not isinstance(m, tuple), timeout=5) == cut
        peer.close()
        assert await receive(match=lambda m: m == ("nodedown", NAME), timeout=5)


# --- channels that break the rules ------------------------------------------------------------------------------------


def fragment(kind: bytes, sequence: int, number: int, body: bytes) -> bytes:
    return b"\x83" + kind + sequence.to_bytes(8, "big") + number.to_bytes(8, "big") + body


@pytest.mark.parametrize(
    ("frames", "text"),
    [
        ([b"\x83D\x01\x00\x07R\x00"], "slot 7 of the atom cache, which is empty"),
        ([HEADER + b"h\x01R\x03"], "without a cached atom"),
        ([b"\x83D\x05\x00"], "cut off"),
        ([fragment(b"E", 1, 3, b"\0a"), fragment(b"F", 1, 1, b"b")], "where 2 was due"),
        ([fragment(b"F", 1, 2, b"b")], "unknown sequence"),
        ([fragment(b"E", 1, 3, b"\0a"), fragment(b"E", 1, 3, b"\0a")], "started twice"),
        ([b"p\x83h\x00"], "headers were negotiated"),
        ([b"\x00"], "single byte"),
        ([HEADER + b"h\xff"], "can't be decoded"),
        ([HEADER + b"a\x01"], "not a tuple"),
    ],
)
async def test_a_broken_frame_costs_its_sender_the_channel(
    epmd: Epmd, tmp_path: Path, caplog: pytest.LogCaptureFixture, frames: list[bytes], text: str
) -> None:
    caplog.set_level(logging.INFO)
    async with attacked_node(epmd, tmp_path) as py:
        peer = await Peer.connect(py)
        assert isinstance(await peer.shake(py, config(COOKIE)), Connected)
        peer.message((6, Pid(NAME, 1, 0, 5), Atom(""), Atom("test")), Atom("before"))
        assert await receive(timeout=5) == "before"
        for frame in frames:
            peer.frame(frame)
        await peer.ended()
        assert text in caplog.text
        assert py.nodes() == []


async def test_a_frame_that_claims_too_much_is_refused_at_its_length(py: Node) -> None:
    peer = await Peer.connect(py)
    assert isinstance(await peer.shake(py, config(COOKIE)), Connected)
    peer.writer.write((2**31).to_bytes(4, "big"))
    await peer.ended()


async def test_fragments_that_never_end_are_bounded(
    epmd: Epmd, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    async with attacked_node(epmd, tmp_path) as py:
        peer = await Peer.connect(py)
        assert isinstance(await peer.shake(py, config(COOKIE)), Connected)
        for sequence in range(5000):
            peer.frame(fragment(b"E", sequence, 2, b"\0x"))
        await peer.ended()
        assert "more than 4096 fragmented messages" in caplog.text


async def test_a_name_that_is_connected_is_asked_and_replaced_only_with_the_cookie(py: Node) -> None:
    first = await Peer.connect(py)
    assert isinstance(await first.shake(py, config(COOKIE)), Connected)
    ref = monitor(Pid(NAME, 1, 0, 5))
    thief = await Peer.connect(py)
    assert not isinstance(await thief.shake(py, config("guessed")), Connected)
    first.message((6, Pid(NAME, 1, 0, 5), Atom(""), Atom("test")), Atom("still here"))
    assert await receive(timeout=5) == "still here"
    again = await Peer.connect(py)
    assert isinstance(await again.shake(py, config(COOKIE)), Connected)
    assert await receive(timeout=5) == ("DOWN", ref, "process", Pid(NAME, 1, 0, 5), "noconnection")
    await first.ended()
    assert py.nodes() == [NAME]
    again.close()
    thief.close()


@pytest.mark.slow
async def test_a_peer_that_reads_nothing_holds_its_senders_not_the_memory(py: Node) -> None:
    peer = await Peer.connect(py)
    assert isinstance(await peer.shake(py, config(COOKIE)), Connected)
    peer.writer.transport.pause_reading()  # type: ignore[attr-defined]
    sent = 0

    async def flood() -> None:
        nonlocal sent
        while True:
            send(Pid(NAME, 1, 0, 5), b"x" * 10_000)
            sent += 1
            await asyncio.sleep(0)

    flooder = spawn(flood)
    await asyncio.sleep(1)
    stalled = sent
    await asyncio.sleep(0.3)
    assert sent == stalled
    assert py.statistics().peers[NAME].queued_bytes < 3 << 20
    peer.writer.transport.resume_reading()  # type: ignore[attr-defined]
    async with asyncio.timeout(5):
        while sent == stalled:
            await peer.read()
    exit(flooder, "kill")
    peer.close()
