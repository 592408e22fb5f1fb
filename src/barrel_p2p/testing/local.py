"""``LocalCluster``: real nodes on loopback, for tests."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Iterable
from contextlib import AsyncExitStack, suppress
from math import inf
from pathlib import Path
from types import TracebackType
from typing import Any

from barrel_p2p.auth.user_secret import new_secret
from barrel_p2p.disk.names import require_distinct
from barrel_p2p.entities.hosts.discovery import SETTLE_S
from barrel_p2p.entities.service import EntitiesService
from barrel_p2p.node.node import Node
from barrel_p2p.process.current import current
from barrel_p2p.process.process import Process
from barrel_p2p.storage.embedded.service import EmbeddedStore
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Atom
from barrel_p2p.testing.memory import directory_in_memory
from barrel_p2p.testing.outages import Outages

COOKIE = new_secret()  # Other users of the machine can reach the nodes.
POLL_S = 0.005
GRACE_S = 0.75  # A broken throwaway cluster gets this time to drain, and as much again to stop.


class LocalCluster:
    """A cluster of real nodes in this OS process.

    ::

        async with LocalCluster(3) as cluster:
            alice, bob, carol = cluster.nodes
            await alice.rpc(bob.name, "math", "sqrt", [2.0])

    Nothing is simulated: the nodes use QUIC, keys and handshakes. The block is a process of the first node, and the
    other nodes join through that node. Clusters don't disturb each other, because each has free ports and a directory
    of its own.

    Args:
        size: The number of nodes at the start.
        names: Their names before the ``@``. Default: node1, node2, ...
        directory: The directory for keys and ports. Default: a temporary one, which is removed at the end.
            After an error, a kill or a partition, its nodes are killed if they don't stop within about a second.
        options: Options for every node, such as ``proto_dist``.

    Raises:
        ConfigError, NotConnected: A node could not start or join.
    """

    def __init__(
        self, size: int = 3, *, names: tuple[str, ...] = (), directory: Path | None = None, **options: Any
    ) -> None:
        self._names = list(names) or [f"node{i + 1}" for i in range(size)]
        self._options = options
        self._directory = directory
        self._is_throwaway = directory is None
        self._stack = AsyncExitStack()
        self._outages = Outages()
        self._added: dict[Atom, dict[str, Any]] = {}  # the own options of each node that has ever run
        self._block: Process | None = None
        self._started: list[Node] = []  # They stop in the reverse order.
        self.nodes: list[Node] = []
        """The running nodes, in the order in which they were added."""

    async def __aenter__(self) -> LocalCluster:
        try:
            if self._directory is None:
                temporary = tempfile.TemporaryDirectory(prefix="barrel_p2p-", dir=directory_in_memory())
                self._directory = Path(self._stack.enter_context(temporary))
            if self._is_new():
                self._outages.first_voters.update(map(_full_name, self._names))
            for name in self._names:
                await self.add(name, join=False)
            if len(self.nodes) > 1:
                await asyncio.gather(*(node.join(self.nodes[0].name) for node in self.nodes[1:]))
                await self._end_search_for_members()
        except BaseException:
            await self._stack.aclose()
            raise
        return self

    def _is_new(self) -> bool:
        """Whether no node can have run in this cluster before. The options may name files or nodes outside it."""
        assert self._directory is not None
        if self._options.keys() & {"contact_nodes", "data_dir", "discovery_dir"}:
            return False
        return not any((self._directory / name).exists() for name in ("discovery", *self._names))

    async def _end_search_for_members(self) -> None:
        """A node can't tell when it has met all members, so its entities wait for a fixed time. The cluster can."""
        names = {node.name for node in self.nodes}

        def know_each_other() -> bool:
            return all(names <= set(node.members()) for node in self.nodes)

        if not self._options.get("contact_nodes") and await wait_until(know_each_other, POLL_S, SETTLE_S):
            for node in self.nodes:
                node._service(EntitiesService).table.discovery.record_all_met()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        nodes = [node for node in self._started if self._is_throwaway and node in self.nodes]
        self.nodes.clear()
        is_healthy = error is None and not self._outages.has_broken
        stores = [each for node in nodes for each in node._service(EmbeddedStore).kinds.items()]
        # Healthy hosts stop one by one. All but the last hand their states over, or it would lack a majority.
        for _, store in dict(reversed(stores)).items() if is_healthy else stores:
            store.is_throwaway = True
        for _, store in stores:
            store.machine.hosts_stop_singly = is_healthy
        if is_healthy:  # a slow ``terminate`` may be what the test is about
            return await self._stack.__aexit__(kind, error, trace)
        killer = start_task(self._kill_late(nodes))
        self._stack.push_async_callback(_drain, nodes)
        try:
            return await self._stack.__aexit__(kind, error, trace)
        finally:
            await cancel_and_wait(killer)

    async def _kill_late(self, nodes: list[Node]) -> None:
        await asyncio.sleep(2 * GRACE_S)
        await asyncio.gather(*(self._outages.sever(node) for node in nodes if node._running))

    async def add(self, name: str, *, join: bool = True, **options: Any) -> Node:
        """Start one more node, which joins through the first one. ``options`` are for this node only.

        Raises:
            ValueError: The name has an ``@``, or a running node has it.
        """
        if "@" in name:
            raise ValueError(f"the cluster adds the address to a name: write {name.partition('@')[0]!r}, not {name!r}")
        if any(node.name.partition("@")[0] == name for node in self.nodes):
            raise ValueError(f"{name} runs already: choose another name, or use restart")
        node = self._new_node(name, options)
        if self.nodes:
            await self._start(node)
        else:
            await self._stack.enter_async_context(node)
            self._block = current.get()
        self._added[node.name] = options
        self.nodes.append(node)
        if join:
            await self._join(node)
        return node

    async def stop(self, node: Node) -> None:
        """Stop a node. The other nodes notice that it is gone."""
        self._remove(node)
        await node._end()

    async def kill(self, node: Node) -> None:
        """End a node like ``kill -9``: it answers no call, hands nothing over and sends no stop notice.

        Its servers don't run ``terminate``. Its data directory stays, for ``restart``. If the block of the cluster is a
        process of this node, it goes on as a new process of the first remaining node.

        Raises:
            ValueError: The node is not in ``nodes``.
        """
        self._remove(node)
        await self._outages.kill(node)
        self._move_block()

    async def restart(self, node: Node) -> Node:
        """Start a node again, with its name, options and data directory. A running node is stopped first.

        ::

            await cluster.kill(bob)
            bob = await cluster.restart(bob)

        Returns:
            A new ``Node``, which has joined the cluster and takes the old place in ``nodes``. Start your servers and
            register your entities on it again.

        Raises:
            ValueError: The node was never part of this cluster.
        """
        (name,) = self._names_of(node)
        for running in [each for each in self.nodes if each.name == name]:
            await self.stop(running)
        new = self._new_node(name.partition("@")[0], self._added[name])
        await self._start(new)
        self.nodes.append(new)
        self.nodes.sort(key=lambda each: list(self._added).index(each.name))
        self._move_block()
        await self._join(new)
        return new

    def partition(self, some: Node | Iterable[Node], others: Node | Iterable[Node]) -> None:
        """Drop all packets between two groups of nodes, until ``heal``. Earlier partitions stay.

        ::

            cluster.partition([alice, bob], [carol])

        Nobody is told, as in a real network partition. Calls time out, and the other side counts as dead after
        ``lease_ms``. A node that restarts stays on its side.

        Raises:
            ValueError: A node is in both groups, or was never part of this cluster.
            NotSupported: The operating system is not Linux, or its kernel lets only root filter TCP sockets.
        """
        here, there = self._names_of(some), self._names_of(others)
        if both := here & there:
            raise ValueError(f"{min(both)} is on both sides of the partition: put it on one side")
        self._outages.cut(here, there)

    def heal(self) -> None:
        """End all partitions. The nodes find each other again by themselves, which can take some seconds."""
        self._outages.heal()

    async def advance(self, seconds: float) -> None:
        """Run the reminders, schedules, timers of entities and idle timeouts of the next ``seconds``, in order.

        ::

            await Cart.ref("ann").add("tea")
            await cluster.advance(86_400)  # the cart expires

        Leases, timeouts of calls, ``asyncio.sleep`` and ``time.time`` keep the real time.

        Raises:
            ValueError: ``seconds`` isn't a number from 0 on.
        """
        if not isinstance(seconds, (int, float)) or not 0 <= seconds < inf:
            raise ValueError(f"the clock only goes forward, by a number of seconds, not by {seconds!r:.100}")
        await self._outages.calendar().advance(seconds, self.nodes)

    def _new_node(self, name: str, options: dict[str, Any]) -> Node:
        assert self._directory is not None, "use the cluster in `async with`"
        node = Node(
            _full_name(name),
            **{
                "cookie": COOKIE,
                "data_dir": self._directory / name,
                "discovery_dir": self._directory / "discovery",
                **self._options,
                **options,
            },
        )
        if node._data_dir.path == self._directory.absolute() / name:
            require_distinct(node._data_dir.path)
        node._environment = self._outages
        self._started.append(node)
        return node

    async def _start(self, node: Node) -> None:
        await node.start()
        self._stack.push_async_callback(node._end)

    async def _join(self, node: Node) -> None:
        for seed in self.nodes:
            if seed is not node and not self._outages.is_cut(node.name, seed.name):
                await node.join(seed.name)
                return

    def _remove(self, node: Node) -> None:
        self._names_of(node)
        if node not in self.nodes:
            raise ValueError(f"{node!r} is no running node of this cluster. After a restart, use the node it returns")
        self.nodes.remove(node)

    def _names_of(self, nodes: Node | Iterable[Node]) -> set[Atom]:
        names = set()
        for node in [nodes] if isinstance(nodes, Node | str) else nodes:
            if not isinstance(node, Node) or node.name not in self._added:
                raise ValueError(f"{node!r} is no node of this cluster: use a Node from cluster.nodes")
            names.add(node.name)
        return names

    def _move_block(self) -> None:
        """Give the block a living node. Only its own task can change its context."""
        block = self._block
        if block is None or block is not current.get() or block.task is not asyncio.current_task():
            return
        if self.nodes and all(node._runtime is not block.runtime for node in self.nodes):
            self._block = self._stack.enter_context(self.nodes[0]._runtime.block())


def _full_name(name: str) -> Atom:
    return Atom(f"{name}@127.0.0.1")


async def _drain(nodes: list[Node]) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.gather(*(node._drain() for node in nodes)), GRACE_S)
