"""A small cluster for tests: one node in the test itself, others in OS processes of their own.

::

    async def test_something(cluster):
        alice = await cluster.node("alice")
        bob = await cluster.member("bob")
        assert await alice.ping(bob.name)
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from barrel_p2p import Atom, Node
from harness import member as member_program
from harness.os_process import Fork, processes
from harness.waiting import until

COOKIE = "test cookie"

#: Options of every node, such as those that choose the carrier (see ``tests/cluster/conftest.py``).
common: dict[str, Any] = {}


class Member(Fork):
    """An OS process that runs a node."""

    def __init__(self, name: Atom, options: dict[str, Any]) -> None:
        self.name = name
        self.port = 0
        self._line, far = processes.Pipe()
        super().__init__(member_program.run, {"name": name, **options}, far)
        far.close()

    async def ready(self) -> None:
        """Wait until the node listens."""
        try:
            self.port = await asyncio.to_thread(self._line.recv)
        except EOFError:
            raise AssertionError(f"{self.name} did not start") from None

    async def kill(self) -> None:
        await super().kill()
        self._line.close()

    async def stop(self) -> None:
        """End it the polite way: its node stops in order."""
        self._line.close()
        await self.ended()


class Cluster:
    def __init__(self, directory: Path, stack: AsyncExitStack) -> None:
        self.directory = directory
        self._stack = stack

    def options(self, name: str, **more: Any) -> dict[str, Any]:
        return {
            "data_dir": str(self.directory / name),
            "discovery_dir": str(self.directory / "discovery"),
            "cookie": COOKIE,
            **common,
            **more,
        }

    async def node(self, name: str, **options: Any) -> Node:
        """A node in this OS process; its block (and so the test) becomes the current process."""
        full = f"{name}@127.0.0.1"
        node = Node(full, **self.options(name, **options))
        return await self._stack.enter_async_context(node)

    async def neighbours(self, *names: str, **options: Any) -> list[Node]:
        """Nodes in this OS process that are all neighbours; the test runs as a process of the last one."""
        nodes = [await self.node(name, **options) for name in names]
        for node in nodes[1:]:
            await node.join(nodes[0].name)
        await until(lambda: all(len(node.active_view()) == len(names) - 1 for node in nodes))
        return nodes

    async def member(self, name: str, **options: Any) -> Member:
        """A node in an OS process of its own, killed when the test ends."""
        # A start can block. Nodes on a blocked loop would be patient with dead peers.
        member = await asyncio.to_thread(Member, Atom(f"{name}@127.0.0.1"), self.options(name, **options))
        self._stack.push_async_callback(member.kill)
        await member.ready()
        return member


async def ask(node: Node, member: str, function: str, *args: Any) -> Any:
    """Call a function of ``member.py`` on a node that was started with ``Cluster.member``."""
    return await node.rpc(member, "member", function, list(args), timeout=30)


@asynccontextmanager
async def new_cluster(directory: Path, limit: float = 150.0) -> AsyncIterator[Cluster]:
    """A cluster for a block. Its end tears everything down, and fails if a task is left behind."""
    async with asyncio.timeout(limit), AsyncExitStack() as stack:
        yield Cluster(directory, stack)
    await asyncio.sleep(0)
    left = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
    assert not left, f"tasks left behind: {left}"


def run(story: Callable[..., Awaitable[Any]], *arguments: Any, **options: Any) -> None:
    """Run ``story`` within ``new_cluster``, from a test that is not async."""

    async def main() -> None:
        async with new_cluster(*arguments, **options) as given:
            await story(given)

    asyncio.run(main())
