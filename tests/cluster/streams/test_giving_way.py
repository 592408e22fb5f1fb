"""Reads and writes that needn't wait let other tasks run, and that changes nothing else."""

import asyncio
import random
from contextlib import suppress
from itertools import count

import anyio
import pytest

from barrel_p2p import StreamClosed, StreamError, StreamStopped
from barrel_p2p.net.quic_stream import HIGH_WATER
from harness.internals import AWAITS_PER_SLICE, shorten_time_slice

ROUNDS = 2 * AWAITS_PER_SLICE + 1  # in one turn of the event loop, which may take two time slices


async def stream_to(cluster, handler):
    alice = await cluster.node("alice")
    bob = await cluster.node("bob")
    bob.streams.register_acceptor("tag", handler)
    shorten_time_slice(alice)
    shorten_time_slice(bob)
    return await alice.streams.open("tag", bob.name)


async def echo(stream):
    await stream.write(await stream.read())


async def turns_within(rounds, operation):
    turned = asyncio.Event()
    asyncio.get_running_loop().call_soon(turned.set)
    for _ in range(rounds):
        with suppress(StreamError):
            await operation()
    return turned.is_set()


async def test_each_read_and_write_gives_way(cluster):
    stream = await stream_to(cluster, echo)
    assert await turns_within(ROUNDS, lambda: stream.write(b"\n\n\n\n"))
    await stream.close()
    assert await turns_within(ROUNDS, lambda: stream.write(b"too late"))
    await stream.readexactly(1)
    assert await turns_within(ROUNDS, lambda: stream.read(1))
    assert await turns_within(ROUNDS, lambda: stream.readexactly(1))
    assert await turns_within(ROUNDS, stream.readline)
    assert len(await stream.read()) == ROUNDS - 1
    assert await turns_within(ROUNDS, stream.read)


async def test_an_endless_feed_learns_that_its_reader_has_left(cluster):
    ended = asyncio.get_running_loop().create_future()

    async def feed(stream):
        try:
            while True:
                await stream.write(b"x")
        except StreamStopped as error:
            ended.set_result(error)

    async with await stream_to(cluster, feed) as stream:
        await stream.readexactly(1)
    await ended


async def test_writers_that_waited_for_room_keep_their_records_together(cluster):
    may_read = asyncio.Event()

    async def echo_later(stream):
        await may_read.wait()
        await stream.write((await stream.read()).lstrip(b"\0"))

    async def write_records(name):
        for _ in range(ROUNDS):
            await stream.write(name)
            await stream.write(b"\n")

    stream = await stream_to(cluster, echo_later)
    with suppress(TimeoutError):
        while True:
            await asyncio.wait_for(stream.write(bytes(1 << 20)), 0.05)
    writers = asyncio.gather(write_records(b"a"), write_records(b"b"))
    await asyncio.sleep(0)
    may_read.set()
    await writers
    await stream.close()
    assert await stream.read() == b"a\n" * ROUNDS + b"b\n" * ROUNDS


async def test_tasks_write_and_close_in_the_order_in_which_they_run(cluster):
    stream = await stream_to(cluster, echo)

    async def write(piece, count):
        for _ in range(count):
            await stream.write(piece)

    await asyncio.gather(write(b"a", 3 * ROUNDS), write(b"b", 1), write(b"c", ROUNDS), stream.close())
    assert await stream.read() == b"a" * 3 * ROUNDS + b"b" + b"c" * ROUNDS


@pytest.mark.slow
async def test_a_cancelled_write_has_sent_nothing_and_holds_up_nobody(cluster):
    stream = await stream_to(cluster, echo)
    written = bytearray()

    async def write(piece):
        for _ in range(2 * ROUNDS):
            await stream.write(piece)
            written.extend(piece)

    writers = [asyncio.create_task(write(bytes([number]))) for number in range(20)]
    for writer in random.sample(writers, 15):
        await asyncio.sleep(0)
        writer.cancel()
    await asyncio.wait(writers)
    await stream.close()
    assert await stream.read() == written


async def test_a_cancelled_read_loses_nothing(cluster):
    sent = random.randbytes(10 * ROUNDS)
    stream = await stream_to(cluster, lambda stream: stream.write(sent))
    received = bytearray()

    async def read_on():
        while piece := await stream.read(1):
            received.extend(piece)

    while True:
        reader = asyncio.create_task(read_on())
        await asyncio.sleep(0)
        if not reader.cancel():
            break
        await asyncio.wait([reader])
    assert received == sent


async def test_records_stay_together_on_each_of_several_streams(cluster):
    first = await stream_to(cluster, echo)
    node = first._runtime.node
    streams = [first, *[await node.streams.open("tag", first.peer) for _ in range(2)]]

    async def write_records(name):
        for part in [name, b"\n"] * ROUNDS:
            for stream in streams:
                await stream.write(part)

    await asyncio.gather(write_records(b"a"), write_records(b"b"))
    for stream in streams:
        await stream.close()
        assert await stream.read() == b"a\n" * ROUNDS + b"b\n" * ROUNDS


async def test_a_feed_holds_up_no_stream_of_other_tasks(cluster):
    async def feed():
        while True:
            await busy.write(b"x")

    busy = await stream_to(cluster, echo)
    other = await busy._runtime.node.streams.open("tag", busy.peer)
    feeding = asyncio.create_task(feed())
    await asyncio.sleep(0)
    await other.write(b"hello")
    await other.close()
    assert await other.read() == b"hello"
    feeding.cancel()
    busy.reset()


@pytest.mark.parametrize("is_shared", [True, False], ids=["its own stream", "a stream that it wrote before"])
async def test_an_endless_feed_holds_up_other_tasks_for_a_lease_at_most(cluster, is_shared):
    async def count_notes(stream):
        await stream.write(b"%d" % (await stream.read()).count(b"!"))

    async def feed():
        await notes.write(b".")
        with suppress(StreamClosed):
            while True:
                await rows.write(b".")

    rows = await stream_to(cluster, count_notes)
    notes = rows if is_shared else await rows._runtime.node.streams.open("tag", rows.peer)
    turns = count()
    rows._writers._now = lambda: next(turns)  # A lease passes within a few interruptions.
    feeding = asyncio.create_task(feed())
    await asyncio.sleep(0)
    await notes.write(b"!")
    await notes.close()
    assert await notes.read() == b"1"
    await rows.close()
    await feeding


async def test_a_feed_holds_up_close_only_until_it_would_have_filled_its_queue(cluster):
    async def discard(stream):
        async for _ in stream:
            pass

    async def feed():
        rows = 0
        with suppress(StreamClosed):
            while rows < 4 * rows_of_full_queue:
                await stream.write(bytes(100))
                rows += 1
        return rows

    rows_of_full_queue = HIGH_WATER // 100
    stream = await stream_to(cluster, discard)
    stream._writers._now = lambda: 0  # The lease never ends.
    feeding = asyncio.create_task(feed())
    await asyncio.sleep(0)
    await stream.close()
    assert rows_of_full_queue <= await feeding < 2 * rows_of_full_queue


async def test_a_handler_that_returns_lets_the_burst_of_its_task_end(cluster):
    async def handler(stream):
        async def write_rows():
            for _ in range(3 * ROUNDS):
                await stream.write(b"x")

        tasks.append(asyncio.create_task(write_rows()))
        await asyncio.sleep(0)

    tasks = []
    stream = await stream_to(cluster, handler)
    assert len(await stream.read()) == 3 * ROUNDS


async def test_a_cleanup_under_a_cancelled_scope_writes_all_its_rows(cluster):
    stream = await stream_to(cluster, echo)
    with anyio.move_on_after(0):
        try:
            await asyncio.Event().wait()
        finally:
            for _ in range(3 * ROUNDS):
                await stream.write(b"x")
    await stream.close()
    assert len(await stream.read()) == 3 * ROUNDS
