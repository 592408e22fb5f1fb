"""All streams of a node share one budget for unread bytes. ``TEST_SEEDS=50`` runs more schedules."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random

import pytest

from barrel_p2p.net.quic_stream import WINDOW
from barrel_p2p.support.tasks import cancel_and_wait
from harness.net.quic_peers import CONTROL, LossyPath, Site
from harness.samples import seeds
from harness.waiting import until

MiB = 1 << 20
BASE_WINDOW = 256 << 10
LOAN = WINDOW - BASE_WINDOW
STREAM_LIMIT = 239  # of QUIC's 256 streams, the distribution takes 17
DATA = Random(0).randbytes(WINDOW + MiB)


class Peer:
    """Both ends of one connection to the server."""

    def __init__(self, client, server, *, python_peer):
        self.client = client.start(python_peer=python_peer)
        self.server = server.start(python_peer=python_peer)
        self._opened = asyncio.Queue()
        server.connection.on_stream = lambda stream, _: self._opened.put_nowait(stream)

    @property
    def lent(self):
        """The part of the server's budget that is in use, by any peer."""
        return self.server.connection.stats()["node_budget_lent"]

    async def open(self):
        writer = await self.client.connection.open_stream()
        writer.begin(b"upload")
        return writer, await self._opened.get()

    async def call(self):
        for sender, receiver in ((self.client, self.server), (self.server, self.client)):
            receiver.received.clear()
            sender.connection.send(CONTROL, "hello")
            await until(lambda receiver=receiver: receiver.received, 60)


@asynccontextmanager
async def server_with(budget):
    """Yield a function that connects one more peer."""
    async with AsyncExitStack() as stack:
        server = await Site(max_unread_bytes=budget).listen()
        stack.push_async_callback(server.transport.close)

        async def connect(*, python_peer=True, losses=None):
            client = await Site().listen()
            stack.push_async_callback(client.transport.close)
            target = server
            if losses is not None:
                path = LossyPath(server.address, losses)
                target = await path.open()
                stack.callback(path.transport.close)
            return Peer(await client.dial(target), await server.accepted.get(), python_peer=python_peer)

        yield connect


async def upload(writer, size):
    await writer.write(DATA[:size])
    writer.finish()
    await writer.wait_delivered()


async def expect(reader, size):
    is_whole = await reader.read(size + 1, size + 1) == DATA[:size]
    assert is_whole


async def write_for_ever(writer):
    while True:
        await writer.write(DATA)


async def read_for_ever(reader):
    while await reader.read(MiB, 1):
        pass


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, first=1))
async def test_as_many_streams_as_peers_may_open_are_read_in_any_order(seed):
    rng = Random(seed)
    budget = rng.choice([1, 3 * MiB, 20 * MiB])
    async with server_with(budget) as connect, asyncio.TaskGroup() as uploads:
        counts = {await connect(): STREAM_LIMIT, await connect(): STREAM_LIMIT, await connect(losses=rng): 8}
        unread = []
        for peer, count in counts.items():
            for _ in range(count):
                writer, reader = await peer.open()
                size = rng.choices([rng.randrange(3 * BASE_WINDOW), len(DATA)], [100, 1])[0]
                uploads.create_task(upload(writer, size))
                unread.append((peer, reader, size))
        rng.shuffle(unread)
        for peer, reader, size in unread:
            assert peer.lent <= budget
            if rng.random() < 0.05:
                await peer.call()
            await expect(reader, size)
        assert peer.lent == 0


async def test_no_more_arrives_than_the_budget_and_the_base_windows():
    async with server_with(2 * MiB) as connect:
        peer = await connect()
        for _ in range(10):
            writer, _ = await peer.open()
            await writer.write(DATA[:MiB])
        excess = 10 * MiB - 2 * MiB - 10 * BASE_WINDOW
        await until(lambda: peer.client.connection.stats()["queued"] < excess + MiB, 60)
        await peer.call()
        assert peer.client.connection.stats()["queued"] >= excess


@pytest.mark.parametrize("python_peer", [True, False], ids=["Python", "Erlang"])
async def test_idle_streams_leave_the_budget_to_a_writer_whose_reader_has_not_begun(python_peer):
    async with server_with(WINDOW) as connect:
        idle = await connect(python_peer=python_peer)
        for _ in range(5):
            writer, reader = await idle.open()
            await writer.write(DATA[:MiB])
            await reader.read(MiB, MiB)
        busy = await connect()
        writer, reader = await busy.open()
        await upload(writer, WINDOW - 100)
        await expect(reader, WINDOW - 100)


async def test_busy_streams_on_a_slow_path_leave_the_budget_to_another_peer():
    async with server_with(2 * WINDOW) as connect:
        slow = await connect(losses=Random(1))
        tasks = []
        for _ in range(8):
            writer, reader = await slow.open()
            tasks.append(asyncio.create_task(write_for_ever(writer)))
            await reader.read(BASE_WINDOW, BASE_WINDOW)
            tasks.append(asyncio.create_task(read_for_ever(reader)))
        fast = await connect()
        writer, reader = await fast.open()
        await writer.write(DATA[:BASE_WINDOW])
        await reader.read(BASE_WINDOW, BASE_WINDOW)
        await upload(writer, WINDOW // 2)
        await cancel_and_wait(*tasks)
        await expect(reader, WINDOW // 2)


@pytest.mark.parametrize("end", ["reset", "stop", "disconnect"])
async def test_a_stream_that_ends_early_returns_its_loan(end):
    async with server_with(WINDOW) as connect:
        peer = await connect()
        witness = await connect()
        writer, reader = await peer.open()
        await writer.write(DATA[:MiB])
        await until(lambda: witness.lent == LOAN)
        match end:
            case "reset":
                writer.reset(1)
            case "stop":
                reader.stop(1)
            case "disconnect":
                peer.server.connection.close(0, "")
        await until(lambda: witness.lent == 0)


async def test_the_upload_of_a_peer_that_has_left_counts_until_it_is_read():
    async with server_with(WINDOW) as connect:
        peer = await connect()
        witness = await connect()
        writer, reader = await peer.open()
        await upload(writer, MiB)
        peer.client.connection.close(0, "")
        await peer.server.end()
        assert witness.lent > MiB // 2
        await expect(reader, MiB)
        assert witness.lent == 0


@pytest.mark.slow
async def test_free_room_takes_the_waiting_bytes_of_a_peer_without_credits():
    size = 6 * MiB
    async with server_with(4 * MiB) as connect:
        peer = await connect(python_peer=False)
        streams = [await peer.open() for _ in range(8)]
        for writer, _ in streams:
            await upload(writer, size)
        await peer.call()
        for _, reader in streams:
            await until(lambda: peer.lent == 4 * MiB)
            await expect(reader, size)
        assert peer.lent == 0
