"""Streams of a node to itself. ``guarantees/test_streams.py`` and ``test_random_use.py`` try their guarantees."""

import asyncio

import pytest

from barrel_p2p import Node, StreamError, StreamLost, StreamRefused, StreamReset, exit, receive, self_pid
from harness.member import echo_stream
from harness.waiting import until

MiB = 1 << 20


async def pair(node):
    ours = await node.streams.open("mine", node.name)
    _, theirs, _, peer = await receive()
    assert peer == theirs.peer == ours.peer == node.name
    return ours, theirs


async def room_in(stream):
    """Write until the stream is full, and return the megabytes."""
    for written in range(100):
        writing = asyncio.create_task(stream.write(bytes(MiB)))
        for _ in range(10):  # Nothing but turns of the event loop can make room.
            await asyncio.sleep(0)
        if writing.cancel():
            await asyncio.wait([writing])
            return written
    raise AssertionError("the writer never waits")


async def test_a_reader_that_falls_behind_stalls_its_writer_within_the_budget(cluster):
    node = await cluster.node("alone", max_unread_bytes=8 * MiB)
    node.streams.register_acceptor("mine", self_pid())
    (first, first_reader), (second, second_reader) = await pair(node), await pair(node)
    assert await room_in(first) == 9, "a window and the queue"
    assert await room_in(second) == 2, "what is left of the budget, and the queue"
    assert len(await second_reader.readexactly(2 * MiB)) == 2 * MiB, "a stream that is read needs no budget"
    assert await room_in(second) == 2
    first_reader.stop()
    assert await room_in(second) == 7, "the loan of the first stream"
    for stream in (first, second):
        stream.reset()


async def test_ended_streams_make_room_for_others(cluster):
    node = await cluster.node("alone")
    node.streams.register_acceptor("echo", echo_stream)
    streams = [await node.streams.open("echo", node.name) for _ in range(200)]
    with pytest.raises(TimeoutError, match="200 open streams to itself"):
        await node.streams.open("echo", node.name, timeout=0.01)
    waiting = asyncio.create_task(node.streams.open("echo", node.name))
    await streams[0].write(b"an answer that nobody reads yet")
    await streams[0].close()
    assert (await waiting).id == 200
    assert await streams[0].read() == b"an answer that nobody reads yet"
    for stream in (*streams, waiting.result()):
        stream.reset()


async def test_the_death_of_a_handler_resets_its_stream(cluster):
    node = await cluster.node("alone")
    handlers = []

    async def hang(stream):
        handlers.append(self_pid())
        await stream.read()

    node.streams.register_acceptor("hang", hang)
    stream = await node.streams.open("hang", node.name)
    await until(lambda: handlers)
    exit(handlers[0], "kill")
    with pytest.raises(StreamReset):
        await stream.read()


async def test_a_stop_lets_a_handler_finish_and_refuses_new_streams(cluster):
    node = Node("alone@127.0.0.1", **cluster.options("alone"))
    stored = []

    async def store(stream):
        stored.append(await stream.read())

    await node.start()
    node.streams.register_acceptor("store", store)
    upload = await node.streams.open("store", node.name)
    stopping = asyncio.create_task(node.stop())
    with pytest.raises(StreamRefused):
        while True:
            async with await node.streams.open("store", node.name):
                pass
    await upload.write(b"late")
    await upload.close()
    await stopping
    assert stored[-1] == b"late"
    with pytest.raises(StreamLost):
        await node.streams.open("store", node.name)


async def test_no_wait_outlives_the_node(cluster, monkeypatch):
    monkeypatch.setattr("barrel_p2p.streams.service.IDLE_S", 0.01)
    async with Node("alone@127.0.0.1", **cluster.options("alone")) as node:
        node.streams.register_acceptor("mine", self_pid())
        streams = [await pair(node) for _ in range(200)]
        waits = [asyncio.create_task(stream.read()) for stream in streams[0]]
        waits.append(asyncio.create_task(node.streams.open("mine", node.name, timeout=None)))
    errors = await asyncio.gather(*waits[:2], return_exceptions=True)
    assert all(isinstance(error, StreamError) for error in errors)
    with pytest.raises(StreamError):
        await (await waits[2]).read()
