"""Lag only slows the sender, whatever the sizes of its writes. ``TEST_SEEDS=200`` runs more mixtures."""

from __future__ import annotations

import asyncio
import time
from contextlib import asynccontextmanager
from random import Random

import pytest

from barrel_p2p.net.quic_stream import WINDOW
from harness.net.quic_peers import CONTROL, LossyPath, sites
from harness.samples import seeds
from harness.waiting import until

pytestmark = pytest.mark.slow


MiB = 1 << 20
MIXTURES = [(60, 60, 1000), (1, 200, 1300), (30, 30, 30, 9000), (1, 60, 1000, 1000, 70_000)]


class Feed:
    """Sends the same bytes as messages and on a stream, each piece in a packet of its own. The receiver starts late."""

    def __init__(self, sender, receiver, rng):
        self.sender = sender
        self.receiver = receiver
        self.rng = rng
        self.sent = bytearray()

    async def open(self):
        opened = asyncio.Queue()
        self.receiver.connection.on_stream = lambda stream, _: opened.put_nowait(stream)
        self.receiver.connection.pause()
        self.writer = await self.sender.connection.open_stream()
        self.writer.begin(b"feed")
        self.reader = await opened.get()

    async def write(self, sizes, total):
        connection = self.sender.connection
        while len(self.sent) < total:
            piece = self.rng.randbytes(self.rng.choice(sizes))
            await self.writer.write(piece)
            connection.push()
            connection.send(CONTROL, piece)
            connection.push()
            self.sent += piece
            chance = self.rng.random()
            if chance < 0.0003:
                time.sleep(0.1)  # noqa: ASYNC251 - the watcher threads take over
            elif chance < 0.1:
                await asyncio.sleep(0)
        self.writer.finish()

    async def read(self):
        connection = self.receiver.connection
        streamed = bytearray()
        while piece := await self.reader.read(self.rng.choice([1, 5000, MiB])):
            streamed += piece
            if self.rng.random() < 0.05:
                self.rng.choice([connection.pause, connection.resume])()
                await asyncio.sleep(0.02)
        connection.resume()
        messages = self.receiver.received
        await until(lambda: sum(len(piece) for _, piece in messages) == len(self.sent) or connection.closed, 60)
        assert self.sender.reason is None and self.receiver.reason is None
        is_whole = streamed == self.sent == b"".join(piece for _, piece in messages)
        assert is_whole


@asynccontextmanager
async def new_feed(rng, *, mtu=64_000, is_lossy=False, python_peer=True):
    async with sites(local_mtu=mtu) as (left, right):
        path = LossyPath(right.address, rng)
        port = await path.open()
        try:
            ends = [await left.dial(port if is_lossy else right), await right.accepted.get()]
            for end in ends:
                end.start(python_peer=python_peer)
            feed = Feed(*rng.sample(ends, 2), rng)
            await feed.open()
            yield feed
        finally:
            path.transport.close()


@pytest.mark.parametrize("seed", seeds(2, first=1, for_release=4))
async def test_a_receiver_that_is_a_whole_window_behind_loses_nothing(seed):
    rng = Random(seed)
    async with new_feed(rng, mtu=rng.choice([1400, 64_000]), is_lossy=seed % 3 == 0) as feed:
        writing = asyncio.create_task(feed.write(MIXTURES[seed % len(MIXTURES)], WINDOW + 3 * MiB))
        await until(lambda: (feed.writer.flushing and len(feed.sent) > WINDOW) or writing.done(), 60)
        assert await feed.sender.connection.probe(30)
        assert len(feed.sent) < WINDOW + 2 * MiB, "the writer must wait"
        assert feed.sender.connection.queued > 0, "the messages must wait"
        await asyncio.gather(writing, feed.read())


async def test_a_receiver_may_lag_behind_a_peer_without_credits():
    async with new_feed(Random(1), python_peer=False) as feed:
        await feed.write(MIXTURES[0], 3 * MiB)
        await feed.read()
