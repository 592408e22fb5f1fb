"""The longest turn of the event loop while a node does much at once, and the longest pause of the garbage collector.

    python stalls.py DATA_DIR WORK COUNT -> result TURN_MS PAUSE_MS

Both are CPU time. The turn is without the pauses, because these grow with all objects of a program, not with the work.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from time import thread_time

sys.path.append(str(Path(__file__).parents[1]))

from local import freeze_imports

import event_loop
from barrel_p2p import Atom, Node, Pid, exit, receive, register, self_pid, send, spawn
from barrel_p2p.maps.map import PREFIX
from barrel_p2p.membership import owned_map
from barrel_p2p.membership.service import Membership
from barrel_p2p.node.environment import wall_ms
from barrel_p2p.registry.service import REGISTRY
from barrel_p2p.registry.state import Register, RegistryState
from barrel_p2p.replication.service import REPLICA
from barrel_p2p.term.codec import decode, encode

COOKIE = "bench-cookie"


class Turns:
    """Makes the event loop turn without a pause within a ``with`` block, and times each turn."""

    def __enter__(self) -> Turns:
        self._loop = asyncio.get_running_loop()
        self.longest = self.pause = self._paused = 0.0
        gc.callbacks.append(self._collecting)
        self._began = thread_time()
        self._next = self._loop.call_soon(self._turn)
        return self

    def _turn(self) -> None:
        now = thread_time()
        self.longest = max(self.longest, now - self._began - self._paused)
        self._began, self._paused = now, 0.0
        self._next = self._loop.call_soon(self._turn)

    def _collecting(self, phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            self._collection = thread_time()
        else:
            pause = thread_time() - self._collection
            self.pause = max(self.pause, pause)
            self._paused += pause

    def __exit__(self, *error: object) -> None:
        gc.callbacks.remove(self._collecting)
        self._next.cancel()


async def map_update(node: Node, count: int) -> Turns:
    """Many keys are put into a map that is kept on disk."""
    values = {f"key {number}": number for number in range(count)}
    m = node.maps.open("stalls", persist=True)
    with Turns() as turns:
        await m.aupdate(values)
    return turns


async def map_clear(node: Node, count: int) -> Turns:
    """And all of them are removed."""
    await map_update(node, count)
    with Turns() as turns:
        await node.maps.open("stalls").aclear()
    return turns


async def map_open(node: Node, count: int) -> Turns:
    """A map with many keys is read from the disk."""
    await map_update(node, count)
    earlier = node.maps.open("stalls")  # freeing its entries is no part of this work
    node.maps.close("stalls")
    with Turns() as turns:
        assert await node.maps.aopen("stalls", persist=True) is not earlier
    return turns


@asynccontextmanager
async def peer_of(node: Node) -> AsyncIterator[Node]:
    """The block is a process of a second node. The peer is connected but no member, so it copies nothing."""
    with tempfile.TemporaryDirectory(prefix="barrel-bench-") as folder:
        async with Node("bench_peer@127.0.0.1", data_dir=folder, discovery_dir=None, cookie=COOKIE) as peer:
            await peer.connect(node.name, node.listen_address)
            yield peer


async def map_copy(node: Node, count: int) -> Turns:
    """Another node asks for a copy of a map."""
    await node.maps.open("stalls").aupdate({f"key {number}": number for number in range(count)})
    async with peer_of(node) as peer:
        register(f"{PREFIX}stalls", self_pid())
        with Turns() as turns:
            send((f"{PREFIX}stalls", node.name), (REPLICA, (Atom("request_sync"), peer.name)))
            while count:
                _, (_, _, delta) = await receive()
                count -= len(delta)
    return turns


async def map_repair(node: Node, count: int) -> Turns:
    """A node with one key of its own joins, and anti-entropy brings it all others. Both nodes share the event loop."""
    await node.maps.open("stalls").aupdate({f"key {number}": number for number in range(count)})
    async with peer_of(node) as peer:
        theirs = peer.maps.open("stalls")
        await theirs.aupdate({"own": 1})
        with Turns() as turns:
            await peer.join(node.name)
            while len(theirs) <= count:  # noqa: ASYNC110 a subscription would add work
                await asyncio.sleep(0.01)
    return turns


async def many_services(node: Node, count: int) -> Turns:
    """A node hears of the services of others, 1,000 of each. Then all garbage is collected."""
    owned_map.FRESH_MS = 3_600_000  # the owners have no lease, and their entries take a while to make
    deltas = {}  # encoded, so that the collector finds nothing of the other nodes
    for first in range(0, count, 1000):
        owner = Atom(f"owner{first}@127.0.0.1")
        state = RegistryState(owner, wall_ms())
        for number in range(first, min(first + 1000, count)):
            [delta] = state.write(Register(f"service {number}", Pid(owner, number, 0, 1)), wall_ms()).broadcast
            deltas[number] = encode(delta)
        await asyncio.sleep(0)
    gc.collect()
    async with peer_of(node) as peer:
        with Turns() as turns:
            for number in range(count):
                send((REGISTRY, node.name), (REPLICA, (Atom("full_sync"), peer.name, decode(deltas.pop(number)))))
                if number % 20 == 0:
                    await asyncio.sleep(0)
                if number % 1000 == 999 or not deltas:
                    while not node.registry.lookup(f"service {number}"):  # noqa: ASYNC110 the last one to arrive
                        await asyncio.sleep(0.01)
            gc.collect()
    return turns


async def selective_receive(node: Node, count: int) -> Turns:
    """A process picks 1,000 messages that came after many others."""
    me = self_pid()

    async def picks() -> None:
        await receive(match=lambda message: message == "go")
        for _ in range(1000):
            await receive(match=lambda message: message == "wanted")
        send(me, "picked")

    pid = spawn(picks)
    for message in ["other"] * count + ["wanted"] * 1000 + ["go"]:
        send(pid, message)
    with Turns() as turns:
        await receive()
    return turns


async def offer(node: Node, count: int) -> Pid:
    """Start a process with many services."""
    pid = spawn(receive, node=node)
    for number in range(count):
        node.registry.register(f"service {number}", pid)
        if number % 100 == 0:
            await asyncio.sleep(0)
    return pid


async def hear_of_services(node: Node, count: int) -> None:
    while len(node.registry.list()) < count:  # noqa: ASYNC110 a subscription would add work
        await asyncio.sleep(0.1)


async def dead_services(node: Node, count: int) -> Turns:
    """A process with many services ends."""
    pid = await offer(node, count)
    with Turns() as turns:
        exit(pid, Atom("kill"))
        while node.registry.lookup(f"service {count - 1}"):  # noqa: ASYNC110 the last one to end
            await asyncio.sleep(0.01)
    return turns


async def stop_provider(node: Node, count: int) -> Turns:
    """A node with many services and members of groups stops. Its neighbour shares the event loop."""
    async with peer_of(node) as peer:
        await peer.join(node.name)
        await offer(peer, count)
        for number in range(count):
            peer.groups.join(number % 100, spawn(receive))
            await asyncio.sleep(0)
        await hear_of_services(node, count)
        with Turns() as turns:
            await peer.stop()
    return turns


async def dead_node(node: Node, count: int) -> Turns:
    """The lease of a node with many services ends."""
    async with peer_of(node) as peer:
        await peer.join(node.name)
        await offer(peer, count)
        await hear_of_services(node, count)
        with Turns() as turns:
            await peer._service(Membership).stop()
            while node._service(Membership).table.alive(peer.name):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            await asyncio.sleep(0.5)  # for all that follows from it
    return turns


async def stop(node: Node, count: int) -> Turns:
    """A node with many processes stops."""
    for number in range(count):
        spawn(receive)
        if number % 100 == 0:
            await asyncio.sleep(0)
    with Turns() as turns:
        await node.stop()
    return turns


WORKS: dict[str, Callable[[Node, int], Awaitable[Turns]]] = {
    work.__name__: work
    for work in (map_update, map_clear, map_open, map_copy, map_repair, many_services, selective_receive, dead_services,
                 dead_node, stop_provider, stop)
}  # fmt: skip


async def main(data_dir: str, work: str, count: int) -> None:
    node = Node("bench_stalls@127.0.0.1", data_dir=data_dir, discovery_dir=None, cookie=COOKIE)
    freeze_imports()
    async with node:
        turns = await WORKS[work](node, count)
        print("result", round(turns.longest * 1e3, 3), round(turns.pause * 1e3, 3), flush=True)


if __name__ == "__main__":
    DATA_DIR, WORK, COUNT = sys.argv[1:]
    event_loop.run(main(DATA_DIR, WORK, int(COUNT)))
