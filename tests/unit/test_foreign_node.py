"""The foreign peer itself: two of them talk, and it notices what an Erlang node can't stand."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from barrel_p2p.term.types import Atom, Pid
from foreign import NO_MESSAGE, ForeignError, ForeignNode, Link
from foreign.behaviour import ERLANG_FLAGS, FRAGMENTS
from foreign.payload import Decoder, Encoder

ERL, PEER = Atom("erl@127.0.0.1"), Atom("peer@127.0.0.1")
SEND = 2

pytestmark = pytest.mark.asyncio_loop


@asynccontextmanager
async def two(**behaviour: Any) -> AsyncIterator[tuple[ForeignNode, ForeignNode]]:
    erl, peer = ForeignNode(ERL, cookie="c", **behaviour), ForeignNode(PEER, cookie="c")
    async with asyncio.timeout(20), erl, peer:
        await peer.listen()
        yield erl, peer


async def connect(erl: ForeignNode, peer: ForeignNode) -> tuple[Link, Link]:
    assert peer.address is not None
    dialing = await erl.dial(PEER, peer.address)
    return dialing, await peer.accepted()


@pytest.mark.slow
@pytest.mark.parametrize("flags", [ERLANG_FLAGS, ERLANG_FLAGS & ~FRAGMENTS])
async def test_two_of_them_talk_both_ways(flags: int) -> None:
    async with two(flags=flags) as (erl, peer):
        here, there = await connect(erl, peer)
        for one, other, to in ((here, there, peer.pid()), (there, here, erl.pid())):
            used = {one.send((22, erl.pid(), to), ("hello", n)) for n in range(30)}
            assert len(used) > 3, "different pairs of processes use different streams"
            assert min(used) >= 1 and max(used) <= 64
            got = {(await other.recv_message())[1][1] for _ in range(30)}
            assert got == set(range(30))
            one.send((SEND, Atom(""), to), b"x" * 300_000)
            assert await other.recv_message() == ((SEND, Atom(""), to), b"x" * 300_000)
            one.send((1, erl.pid(), to))
            assert (await other.recv_message())[1] is NO_MESSAGE
        assert (here.peer, there.peer) == (PEER, ERL)
        assert not here.broken and not there.broken


async def test_a_disconnect_says_nothing_and_a_close_does() -> None:
    async with two() as (erl, peer):
        here, there = await connect(erl, peer)
        here.disconnect()
        there.send((SEND, Atom(""), erl.pid()), "into the void")
        with pytest.raises(TimeoutError):
            await there.closed(timeout=0.2)
        with pytest.raises(TimeoutError):
            await here.recv_message(timeout=0.1)
        here.close(0)
        assert await there.closed() == (0, "")


async def test_wrong_cookie_forged_signature_and_refusal_are_told() -> None:
    async with two() as (erl, peer):
        assert peer.address is not None
        for attribute, value, text in (
            ("forge_signature", True, "signature"),
            ("wrong_binding", True, "signature"),
            ("clock_offset_ms", 3_600_000, "clock"),
            ("forge_digest", True, "bad reply"),
        ):
            setattr(erl.behaviour, attribute, value)
            dialing = asyncio.create_task(erl.dial(PEER, peer.address))
            with pytest.raises(ForeignError, match=text):
                await peer.accepted()
            with pytest.raises((ForeignError, TimeoutError)):
                await asyncio.wait_for(dialing, 0.3)
            setattr(erl.behaviour, attribute, type(value)())
        peer.behaviour.reject = "untrusted_key"
        with pytest.raises(ForeignError, match=r"FAIL untrusted_key|ended"):
            await erl.dial(PEER, peer.address)


async def test_two_messages_in_one_read_end_the_handshake() -> None:
    async with two(least_read=len(b"sok") + 1) as (erl, peer):
        # status and challenge follow each other at once, and this reader is too slow to take them apart
        with pytest.raises(ForeignError, match="status"):
            await connect(erl, peer)


async def test_stream_zero_is_for_ticks() -> None:
    async with two() as (erl, peer):
        here, there = await connect(erl, peer)
        here.tick()
        here.wire.write(0, b"data")
        async with asyncio.timeout(5):
            while not there.broken:
                await there.wire.change()
        assert there.ticks >= 1


def test_fragments_count_down_and_must_not_be_missing() -> None:
    control, message = (SEND, Atom(""), Pid(ERL, 1, 0, 4)), b"y" * 100
    frames = list(Encoder(fragments=True, fragment_bytes=30).frames(control, message))
    assert len(frames) == 4
    assert list(Decoder(fragments=True).receive(b"".join(frames))) == [(control, message)]
    byte_by_byte = Decoder(fragments=True)
    assert [m for byte in b"".join(frames) for m in byte_by_byte.receive(bytes([byte]))] == [(control, message)]
    with pytest.raises(ForeignError, match="expected"):
        list(Decoder(fragments=True).receive(frames[0] + frames[2]))
