"""The start and the stops of a node take turns."""

import asyncio
from contextvars import Context

import pytest

from barrel_p2p import ConfigError, GenServer, Node, client, is_alive, method, receive, spawn


class Slow(GenServer):
    async def init(self, began, may_end):
        self.began = began
        self.may_end = may_end

    @method
    async def work(self):
        self.began.set()
        await self.may_end.wait()
        return "done"


def new_node(cluster, kind):
    if kind == "client":
        return client(cookie="secret", discovery_dir=cluster.directory / "discovery")
    return Node("alice@127.0.0.1", **cluster.options("alice"))


def plain_task(coroutine):
    return asyncio.create_task(coroutine, context=Context())


async def turns(count):
    for _ in range(count):
        await asyncio.sleep(0)


@pytest.mark.parametrize("kind", ["member", "client"])
async def test_a_second_start_changes_nothing(cluster, kind):
    node = new_node(cluster, kind)
    first, second = await asyncio.gather(node.start(), node.start(), return_exceptions=True)
    assert first is None and isinstance(second, ConfigError)
    directory = node._data_dir.path
    server = await GenServer.start(node=node)
    with pytest.raises(ConfigError, match="runs already"):
        await node.start()
    async with node.process():
        assert is_alive(server) and node._data_dir.path == directory and directory.exists()
    await node.stop()
    assert directory.exists() == (kind == "member")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["member", "client"])
@pytest.mark.parametrize("delay", [1, 2, 5, 15])
async def test_a_stop_during_the_start_ends_the_node(cluster, kind, delay):
    node = new_node(cluster, kind)
    start = plain_task(node.start())
    await turns(delay)
    await node.stop()
    await start
    assert not node._running and not node.ready


@pytest.mark.parametrize("ends_block", [False, True])
async def test_a_second_stop_waits_for_the_first(cluster, ends_block):
    bob = await cluster.node("bob")
    alice = new_node(cluster, "member")
    began, may_end, may_leave = asyncio.Event(), asyncio.Event(), asyncio.Event()
    has_started = asyncio.Event()

    async def program():
        async with alice:
            start = Slow.start_link if ends_block else Slow.start  # The end of a linked server would end the block.
            await start(began, may_end, name="slow")
            has_started.set()
            await may_leave.wait()

    block = plain_task(program())
    await has_started.wait()
    call = plain_task(Slow.at(("slow", alice.name), bob, timeout=None).work())
    await began.wait()
    if ends_block:
        may_leave.set()
    stops = [plain_task(alice.stop()) for _ in range(2)]
    await turns(100)
    assert not any(task.done() for task in stops)
    with pytest.raises(ConfigError, match="runs already"):
        await alice.start()
    may_end.set()
    await stops[1]
    assert not alice._running and await call == "done"
    may_leave.set()
    await asyncio.gather(block, *stops)


async def test_a_process_that_stops_its_node_as_it_ends_does_not_wait_for_itself(cluster):
    node = await cluster.node("alice")
    ended = []

    async def worker():
        try:
            await receive()
        finally:
            await node.stop()
            ended.append(True)

    spawn(worker)
    await turns(1)
    await node.stop()
    assert ended


async def test_a_late_stop_spares_the_next_run(cluster):
    node = new_node(cluster, "member")
    await node.start()

    async def restart():
        await node.stop()
        await node.start()

    await asyncio.gather(restart(), node.stop())
    assert node._running
    async with node.process():
        pass
    await node.stop()


def test_a_node_starts_again_in_another_event_loop(tmp_path):
    node = Node("alice@127.0.0.1", cookie="secret", data_dir=tmp_path / "alice", discovery_dir=tmp_path)

    async def run():
        await asyncio.gather(node.start(), node.stop(), node.stop())
        assert not node._running

    asyncio.run(run())
    asyncio.run(run())


async def test_a_node_that_starts_again_answers_rpcs(cluster):
    alice, bob = (Node(f"{name}@127.0.0.1", **cluster.options(name)) for name in ("alice", "bob"))
    alice.export(abs, module="math", name="abs")
    async with bob:
        for _ in range(2):
            async with alice:
                await alice.connect(bob.name)
                assert await bob.rpc(alice.name, "math", "abs", [-1]) == 1
