"""One of three of our nodes under measurement. It reads a command per line, and answers with ``result NUMBER``.

    python -m benchmarks.tables.peer NAME PORT CONTACT CONTACT_PORT DATA_DIR

The commands are the methods of ``Peer``. It uses only the public API, so it also runs on an earlier release.
tables_peer.erl does the same works in the same way, but for broadcasts and dataclasses; change both or neither.
"""

from __future__ import annotations

import asyncio
import statistics
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from barrel_p2p import Node, receive, sendable, spawn
from benchmarks.support import event_loop
from benchmarks.support.program import commands

VALUE: Final = b"v" * 64
TAG: Final = "bench"
POLL_S: Final = 0.002
PAUSE_S: Final = 0.005  # between two lone writes
READS: Final = 20  # of each key


@sendable("Bench.Order")
@dataclass(frozen=True)
class Order:
    id: int
    user: str
    total: float
    is_paid: bool
    items: tuple[str, ...]


class Peer:
    """Writers make one write in each turn of the event loop, as the handlers of a web server do."""

    def __init__(self, node: Node, contact: str) -> None:
        self._node = node
        self._contact = contact

    async def join(self) -> None:
        await self._node.join(self._contact)

    async def open(self, table: int, persist: int) -> None:
        self._map = self._node.maps.open(f"table{table}", persist=bool(persist))
        await self._map.synced()

    async def put(self, first: int, count: int) -> None:
        table = self._map
        for key in range(first, first + count):
            table[key] = VALUE
            await asyncio.sleep(0)

    async def put_objects(self, first: int, count: int) -> None:
        table = self._map
        for key in range(first, first + count):
            table[key] = Order(key, "alice", 12.5, True, ("tea", "milk"))
            await asyncio.sleep(0)

    async def get_once(self, count: int) -> None:
        """It yields to the event loop, because the reads of an earlier release would outlast the lease."""
        table = self._map
        for key in range(count):
            table[key]
            if key % 1000 == 0:
                await asyncio.sleep(0)

    async def load(self, first: int, count: int) -> None:
        await self._map.aupdate(dict.fromkeys(range(first, first + count), VALUE))

    async def has(self, count: int) -> None:
        await until(lambda: len(self._map) >= count)

    async def get(self, count: int) -> None:
        table = self._map
        for _ in range(READS):
            for key in range(count):
                table[key]

    async def ping(self, count: int) -> None:
        for key in range(count):
            await asyncio.sleep(PAUSE_S)
            self._map[key] = time.time_ns()

    async def subscribe(self) -> None:
        self._map.subscribe()

    async def listen(self, count: int) -> float:
        """Return the median delay of the pings, in microseconds."""
        delays = []
        for _ in range(count):
            _, _, (_, _, written_ns) = await receive()
            delays.append((time.time_ns() - written_ns) / 1000)
        return float(statistics.median(delays))

    async def register(self, first: int, count: int) -> None:
        registry = self._node.registry
        for number in range(first, first + count):
            registry.register(f"user:{number}", spawn(receive))
            await asyncio.sleep(0)

    async def finds(self, first: int, count: int) -> None:
        """Wait for each hundredth name, from the last one back."""
        lookup = self._node.registry.lookup
        for number in range(first + count - 1, first - 1, -100):
            await until(partial(lookup, f"user:{number}"))

    async def lookup(self, first: int, count: int) -> None:
        lookup = self._node.registry.lookup
        names = [f"user:{number}" for number in range(first, first + count)]
        for _ in range(READS):
            for name in names:
                lookup(name)

    async def tune_in(self) -> None:
        self._node.gossip.subscribe(TAG)

    async def broadcast(self, count: int) -> None:
        gossip = self._node.gossip
        for number in range(count):
            gossip.broadcast(TAG, (number, VALUE))
            await asyncio.sleep(0)

    async def take(self, count: int) -> None:
        for _ in range(count):
            await receive()


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110  # A subscription would add work.
        await asyncio.sleep(POLL_S)


async def main(name: str, port: str, contact: str, contact_port: str, data_dir: str) -> None:
    peers = {contact: (contact.partition("@")[2], int(contact_port))}
    node = Node(name, listen_port=int(port), peers=peers, data_dir=data_dir, cookie="a benchmark", discovery_dir=None)
    async with node:
        peer = Peer(node, contact)
        print("ready", flush=True)
        async for command, *arguments in commands():
            result = await getattr(peer, command)(*map(int, arguments))
            print("result", result or 0, flush=True)


if __name__ == "__main__":
    event_loop.run(main(*sys.argv[1:]))
