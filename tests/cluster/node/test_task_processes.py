"""``async with node.process():`` in tasks that the node didn't start."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Coroutine
from typing import Any

import pytest

from barrel_p2p import ConfigError, Exit, Node, NotInProcess, Pid, is_alive, receive, self_pid, send, spawn_link
from barrel_p2p.testing import LocalCluster
from harness.waiting import until


def handle(handler: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
    """Run a handler as a web server does: outside of any process."""
    return asyncio.create_task(handler, context=contextvars.Context())


async def test_a_handler_receives_and_its_end_cleans_up() -> None:
    async with LocalCluster(2) as cluster:
        alice, bob = cluster.nodes
        heard: list[Any] = []

        async def handler() -> None:
            async with bob.process() as pid:
                assert pid == self_pid()
                bob.pubsub.subscribe("news")
                bob.groups.join("online")
                while not heard:
                    heard.append(await asyncio.create_task(receive()))
            with pytest.raises(NotInProcess):
                self_pid()

        task = handle(handler())
        await until(lambda: alice.groups.members("online"))
        await until(lambda: alice.pubsub.broadcast("news", "hello") or task.done())
        await task
        assert heard == ["hello"]
        await until(lambda: not alice.groups.members("online"))


async def test_a_crash_of_a_linked_process_ends_the_block_and_not_the_task() -> None:
    async def crash() -> None:
        raise Exit("broken")

    async with LocalCluster(1) as cluster:
        outer = self_pid()
        with pytest.raises(Exit, match="broken"):
            async with cluster.nodes[0].process() as pid:
                spawn_link(crash)
                await receive()
        await asyncio.sleep(0)
        assert self_pid() == outer and not is_alive(pid)


async def test_a_full_mailbox_ends_a_slow_handler() -> None:
    async with LocalCluster(1) as cluster:
        with pytest.raises(Exit, match="mailbox_full"):
            async with cluster.nodes[0].process(max_mailbox=2, when_full="exit") as pid:
                for number in range(3):
                    send(pid, number)
                await asyncio.sleep(60)


@pytest.mark.parametrize("end", [LocalCluster.stop, LocalCluster.kill])
async def test_no_handler_waits_on_a_node_that_has_ended(end: Any) -> None:
    pids: list[Pid] = []

    async def handler(node: Node) -> None:
        async with node.process() as pid:
            pids.append(pid)
            await receive()

    async with LocalCluster(2) as cluster:
        node = cluster.nodes[1]
        task = handle(handler(node))
        await until(lambda: pids)
        await end(cluster, node)
        with pytest.raises(Exit, match="shutdown"):
            await task
        with pytest.raises(ConfigError, match="not running"):
            await handler(node)


async def test_a_handler_without_a_process_is_told_how_to_get_one() -> None:
    async def handler() -> None:
        await receive()

    with pytest.raises(NotInProcess, match=r"`async with node\.process\(\)` in a web handler"):
        await handle(handler())
