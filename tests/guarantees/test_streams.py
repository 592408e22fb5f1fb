"""The guarantees of byte streams: over QUIC, and between distant nodes of a simulated cluster of 30."""

import asyncio
from contextlib import suppress

import pytest

from barrel_p2p import StreamError, StreamLost, StreamRefused, StreamStopped
from barrel_p2p.streams.service import DRAIN_S, IDLE_S
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.testing import LocalCluster
from guarantees.promises import promise
from harness.member import echo_stream
from harness.net import simulated_streams
from harness.stories import story

MiB = 1 << 20


async def until(condition):
    """Simulated nodes have different event loops, so they can't share an event."""
    assert await wait_until(condition, 0.01, 60)


class Server:
    """The handlers of a node. ``end`` is how the rule wants that node to end."""

    def __init__(self, node):
        self.name, self.stored, self.goes_on, self.end = node.name, [], False, None
        node.streams.register_acceptor("echo", echo_stream)
        for handler in (self.store, self.hesitate, self.download, self.flood, self.tick):
            node.streams.register_acceptor(handler.__name__, handler)

    async def store(self, stream):
        self.stored.append(await stream.readexactly(500))
        await stream.write(b"ok")

    async def hesitate(self, stream):
        await stream.write(b"first ")
        await until(lambda: self.goes_on)
        await stream.write(b"second")
        self.stored.append(await stream.read())

    async def download(self, stream):
        await stream.write(bytes(8 * MiB))
        await stream.write(bytes(MiB))
        self.stored.append("written")

    async def flood(self, stream):
        while True:
            await stream.write(bytes(MiB))

    async def tick(self, stream):
        while True:
            await stream.write(b".")
            await asyncio.sleep(1)


async def a_complete_upload_ends_normally(node, server):
    for number in range(20):
        async with await node.streams.open("store", server.name) as stream:
            await stream.write(bytes(500))
            if number % 2:
                assert await stream.read() == b"ok"
    await until(lambda: server.stored == [bytes(500)] * 20)


async def an_incomplete_upload_raises(node, server):
    with pytest.raises(StreamStopped) as stopped:
        async with await node.streams.open("store", server.name) as stream:
            await asyncio.sleep(0)  # The first await of a turn doesn't give way, so the write begins.
            with suppress(TimeoutError):
                async with asyncio.timeout(0):
                    await stream.write(bytes(20 * MiB))
    assert stopped.value.code == 0


async def a_loss_is_raised_only_once(node, server):
    async with await node.streams.open("store", server.name) as stream:
        with pytest.raises(StreamStopped):
            await stream.write(bytes(20 * MiB))
        assert await stream.read() == b"ok"
    for step in ("read", "close"):
        async with await node.streams.open("unknown", server.name) as stream:
            with pytest.raises(StreamRefused):
                await getattr(stream, step)()


async def a_refused_tag_raises(node, server):
    for number in range(20):
        with pytest.raises(StreamRefused):
            async with await node.streams.open("unknown", server.name) as stream:
                await stream.write(bytes(number // 2))
                if number % 2:
                    stream.stop()


async def a_lost_upload_raises(node, server):
    with pytest.raises(StreamLost):
        async with await node.streams.open("hesitate", server.name) as stream:
            for _ in range(9):  # more than the window
                await stream.write(bytes(MiB))
            server.end = "kill"
            await until(lambda: server.name not in node.nodes())


async def a_block_does_not_wait_for_a_blocked_writer(node, server):
    with pytest.raises(StreamStopped):
        async with await node.streams.open("flood", server.name) as stream:
            with suppress(TimeoutError):
                await asyncio.wait_for(stream.write(bytes(30 * MiB)), 0.1)
    async with await node.streams.open("flood", server.name) as stream:
        await stream.read(1)
    async with await node.streams.open("echo", server.name) as stream:
        await stream.write(bytes(4 * MiB))  # an answer that fits into the window doesn't cost the upload


async def a_cancelled_call_has_no_effect(node, server):
    async with await node.streams.open("hesitate", server.name) as stream:
        assert await stream.read(1) == b"f"
        for read in (stream.readexactly(11), stream.read()):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(read, 0.05)
        written = 0
        with suppress(TimeoutError):
            while True:
                async with asyncio.timeout(0.1):
                    await stream.write(bytearray(MiB))
                written += MiB
        server.goes_on = True
        await stream.close()
        assert await stream.read() == b"irst second"
    assert list(map(len, server.stored)) == [written]


async def a_closed_stream_is_freed(node, server):
    for _ in range(10):
        stream = await node.streams.open("store", server.name)
        await stream.write(bytes(500))
        await stream.close()
    await until(lambda: node.streams.statistics()[server.name].open == 0)
    assert await stream.read() == b"ok"


async def a_stop_lets_handlers_and_data_finish(node, server):
    download, upload = [await node.streams.open(tag, server.name) for tag in ("download", "hesitate")]
    async with download, upload:
        await upload.read(1)
        await until(lambda: server.stored)
        server.end = "stop"
        with pytest.raises(StreamRefused):
            while True:
                async with await node.streams.open("echo", server.name):
                    pass
        server.goes_on = True
        await upload.write(b"late")
        await upload.close()
        await until(lambda: b"late" in server.stored)
        await asyncio.sleep(0.2)
        assert len(await download.read()) == 9 * MiB


RULES_OF_ONE_NODE = [
    a_complete_upload_ends_normally,
    an_incomplete_upload_raises,
    a_loss_is_raised_only_once,
    a_refused_tag_raises,
    a_block_does_not_wait_for_a_blocked_writer,
    a_cancelled_call_has_no_effect,
]
RULES = [*RULES_OF_ONE_NODE, a_closed_stream_is_freed, a_stop_lets_handlers_and_data_finish, a_lost_upload_raises]


@pytest.mark.slow
@promise("streams", "delivery", "leaving", "cancellation", "freed", "stop")
@pytest.mark.parametrize("rule", RULES)
async def test_over_quic(rule):
    async with LocalCluster(2) as cluster:
        near, far = cluster.nodes
        checking = asyncio.create_task(rule(near, server := Server(far)))
        await until(lambda: checking.done() or server.end)
        if server.end:
            await getattr(cluster, server.end)(far)
        await checking


@pytest.mark.slow
@promise("streams", "delivery", "leaving", "cancellation")
@pytest.mark.parametrize("rule", RULES_OF_ONE_NODE)
async def test_within_one_node(rule):
    async with LocalCluster(1) as cluster:
        await rule(cluster.nodes[0], Server(cluster.nodes[0]))


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_between_distant_nodes(world, monkeypatch):
    simulated_streams.install(monkeypatch)
    *others, near = await world.cluster(30)

    async def check(rule):
        far = next(host for host in others if host.name not in near.node.active_view())
        others.remove(far)
        server = await far.run(Server, far.node)
        checking = asyncio.ensure_future(near.run(rule, near.node, server))
        await world.until(lambda: checking.done() or server.end)
        if server.end == "stop":
            await far.stop()
        elif server.end == "kill":
            far.kill()
        await checking

    for rule in RULES:
        await check(rule)


@pytest.mark.slow
@pytest.mark.parametrize(("tag", "seconds"), [("echo", IDLE_S), ("tick", DRAIN_S), ("flood", DRAIN_S)])
@story
async def test_an_endless_stream_delays_a_stop_for_a_bounded_time(world, monkeypatch, tag, seconds):
    simulated_streams.install(monkeypatch)
    near, far = await world.cluster(2, Server)

    async def hold():
        stream = await near.node.streams.open(tag, far.name)
        await until(lambda: not near.node.nodes())
        with pytest.raises(StreamError):
            await stream.read()

    holding = asyncio.ensure_future(near.run(hold))
    await asyncio.sleep(1)
    began = world.now
    await far.stop()
    assert world.now - began == pytest.approx(seconds, abs=2)
    assert any("byte streams" in str(line) for line in world.log)
    await holding
