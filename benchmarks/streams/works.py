"""What a client and a server do on a connection, whichever system carries it."""

from __future__ import annotations

import asyncio
import statistics
import struct
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from benchmarks.support.program import call_rate, call_times

LARGE: Final = bytes(1_000_000)
SMALL: Final = bytes(100)
READ_SIZE: Final = 256 << 10
#: Whether to echo, and the number of bytes that follow. asyncio's TLS streams can't end one direction.
HEAD: Final = struct.Struct("!?Q")
ENDLESS: Final = 1 << 60


class Pipe(NamedTuple):
    read: Callable[[int], Awaitable[bytes]]
    write: Callable[[bytes], Awaitable[None]]
    close: Callable[[], None]


Dial = Callable[[], Awaitable[Pipe]]


async def serve(pipe: Pipe) -> None:
    while head := await _take(pipe, HEAD.size):
        echoes, left = HEAD.unpack(head)
        while left and (data := await pipe.read(min(left, READ_SIZE))):
            left -= len(data)
            if echoes:
                await pipe.write(data)
        if not echoes:
            await pipe.write(b"k")
    pipe.close()


async def measure(work: str, dial: Dial, seconds: float) -> float:
    """The figure of one row, in the unit of its title."""
    match work:
        case "bulk_mb_s":
            return await _upload_rate(dial, LARGE, 32, seconds)
        case "writes_s":
            return await _upload_rate(dial, SMALL, 5000, seconds)
        case "echo_us":
            pipe = await _echoing(dial)
            times = await call_times(lambda: _echo(pipe), seconds)
            pipe.close()
            return statistics.median(times) * 1e6
        case "echo_50_s":
            pipes = [await _echoing(dial) for _ in range(50)]
            rates = await asyncio.gather(*(_echo_rate(pipe, seconds) for pipe in pipes))
            return sum(rates)
        case "opens_s":
            return await call_rate(lambda: _visit(dial), seconds, callers=1)
    raise ValueError(f"there is no work {work!r}")


async def _upload_rate(dial: Dial, piece: bytes, count: int, seconds: float) -> float:
    """Pieces per second, until the server has confirmed the last one."""

    async def upload() -> None:
        await pipe.write(HEAD.pack(False, len(piece) * count))
        for _ in range(count):
            await pipe.write(piece)
        assert await pipe.read(1) == b"k"

    pipe = await dial()
    rate = await call_rate(upload, seconds, callers=1)
    pipe.close()
    return rate * count


async def _echo_rate(pipe: Pipe, seconds: float) -> float:
    rate = await call_rate(lambda: _echo(pipe), seconds, callers=1)
    pipe.close()
    return rate


async def _visit(dial: Dial) -> None:
    pipe = await _echoing(dial)
    await _echo(pipe)
    pipe.close()


async def _echoing(dial: Dial) -> Pipe:
    pipe = await dial()
    await pipe.write(HEAD.pack(True, ENDLESS))
    return pipe


async def _echo(pipe: Pipe) -> None:
    await pipe.write(SMALL)
    assert await _take(pipe, len(SMALL)) == SMALL


async def _take(pipe: Pipe, size: int) -> bytes:
    data = b""
    while len(data) < size and (more := await pipe.read(size - len(data))):
        data += more
    return data
