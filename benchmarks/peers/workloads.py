"""The measurements of a client. All payloads are random bytes, so no serializer and no compression decides."""

from __future__ import annotations

import os
import time
from dataclasses import dataclass
from functools import partial
from typing import Final

from benchmarks.peers.adapters import Adapter
from benchmarks.support.figures import percentile
from benchmarks.support.program import call_times

CALLERS: Final = 50
DELIVERY_TIMEOUT_S: Final = 20.0


@dataclass(frozen=True, slots=True)
class Traffic:
    payload: bytes
    batch: int  # the sender yields after this many messages
    window: int  # the sender stays within two windows of the receiver, so no queue grows without a bound


SMALL: Final = Traffic(os.urandom(100), batch=50, window=5000)
LARGE: Final = Traffic(os.urandom(2**20), batch=2, window=16)


async def measure(client: Adapter, seconds: float) -> list[float]:
    """One figure for each of ``plan.ROWS``."""
    for payload in (SMALL.payload, LARGE.payload):
        assert await client.call(payload) == payload
    small_calls = await call_times(partial(client.call, SMALL.payload), seconds)
    call_rate = await client.call_rate(SMALL.payload, seconds, CALLERS)
    large_calls = await call_times(partial(client.call, LARGE.payload), seconds)
    small_rate = await _message_rate(client, SMALL, seconds)
    large_rate = await _message_rate(client, LARGE, seconds)
    return [
        percentile(small_calls, 0.5) * 1e6,
        percentile(small_calls, 0.99) * 1e6,
        call_rate,
        percentile(large_calls, 0.5) * 1e3,
        small_rate,
        large_rate * len(LARGE.payload) / 1e6,
    ]


async def _message_rate(client: Adapter, traffic: Traffic, seconds: float) -> float:
    """One-way messages per second, until the server has counted all of them."""
    before = await _received(client)
    sent = 0
    began = time.perf_counter()
    while not sent or time.perf_counter() < began + seconds:
        await client.send(traffic.payload, traffic.batch)
        sent += traffic.batch
        if sent % traffic.window == 0:
            await _wait_for_count(client, before + sent - traffic.window)
    await _wait_for_count(client, before + sent)
    return sent / (time.perf_counter() - began)


async def _wait_for_count(client: Adapter, count: int) -> None:
    deadline = time.perf_counter() + DELIVERY_TIMEOUT_S  # a blocking client would never notice asyncio's timeout
    while (received := await _received(client)) < count:
        if time.perf_counter() > deadline:
            raise TimeoutError(f"the server has received only {received} of {count} messages")


async def _received(client: Adapter) -> int:
    return int.from_bytes(await client.call(b""))
