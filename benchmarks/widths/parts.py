"""The servers and references that several groups use."""

from __future__ import annotations

import asyncio
import importlib.util
import json
import shutil
import sqlite3
import tempfile
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, closing, contextmanager
from typing import Any, Final

from barrel_p2p import Entity, GenServer, Node, Pid, batched, call, method, receive
from benchmarks.support.child import Daemon
from benchmarks.support.hosts import free_tcp_ports
from benchmarks.widths.timing import each, leave_out, repeat, timed

CALL: Final = "a plain remote call"
COMMIT: Final = "a commit of sqlite3"
INSERT: Final = "a bulk insert of sqlite3"
SCAN: Final = "a scan of sqlite3 with `json.loads`"
STATE: Final = ["tea"] * 10


class Echo(GenServer):
    async def handle_call(self, request: Any, from_: Any) -> Any:
        return request

    @method(concurrent=True)
    async def count(self, items: int) -> AsyncIterator[int]:
        for number in range(items):
            yield number

    @method(max_concurrency=64)
    async def double(self, number: int) -> int:
        return await self._double(number)

    @batched(32)
    async def _double(self, numbers: list[int]) -> list[int]:
        return [2 * number for number in numbers]


class Cart(Entity):
    kind = "cart"

    async def init(self, key: int, state: list[str] | None = None) -> None:
        pass

    @method
    async def touch(self) -> None:
        pass

    @method
    async def fill(self) -> None:
        await self.save(STATE)

    @method(atomic=True)
    async def refill(self) -> None:
        await self.save(STATE)


async def call_carts(count: int, name: str) -> None:
    """Call a method of the first carts, a hundred at a time."""
    for first in range(0, count, 100):
        keys = range(first, min(first + 100, count))
        await asyncio.gather(*(getattr(Cart.ref(key, timeout=60), name)() for key in keys))


async def nothing(*_: object) -> None:
    pass


async def wait() -> None:
    await receive()


async def drain(items: AsyncIterable[Any]) -> list[Any]:
    return [item async for item in items]


async def enter(manager: AbstractAsyncContextManager[Any]) -> None:
    async with manager:
        await asyncio.sleep(0)


async def time_plain_calls(node: Node, other: Node) -> Pid:
    pid = await Echo.start(name="echo", node=other)
    await call(pid, 0, node=node)
    await each(CALL, 1000, lambda number: call(pid, number, node=node))
    return pid


def time_sqlite(count: int) -> dict[str, Any]:
    """Time ``COMMIT``, ``INSERT`` and ``SCAN``, and return the rows."""

    def write(numbers: Iterable[int]) -> None:
        with database:
            database.executemany("REPLACE INTO t VALUES (?, ?)", [(f"k{key}", json.dumps(STATE)) for key in numbers])

    with tempfile.TemporaryDirectory() as folder, closing(sqlite3.connect(f"{folder}/rows.db")) as database:
        database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t (k PRIMARY KEY, v)")
        repeat(COMMIT, 100, lambda number: write([number % count]))
        with timed(INSERT, count):
            write(range(count))
        with timed(SCAN, count):
            return {key: json.loads(value) for key, value in database.execute("SELECT * FROM t")}


def has_package(name: str) -> bool:
    if importlib.util.find_spec(name) is None:
        leave_out(name, "it needs `make bench-rivals`")
        return False
    return True


@contextmanager
def redis_port() -> Iterator[int | None]:
    """Run a Redis without a disk. None: it isn't installed."""
    if (program := shutil.which("redis-server")) is None:
        leave_out("Redis", "it needs `make bench-rivals`")
        yield None
        return
    [port] = free_tcp_ports(1)
    server = Daemon("redis", [program, "--bind", "127.0.0.1", "--port", str(port), "--save", ""])
    try:
        server.wait_for("Ready to accept connections")
        yield port
    finally:
        server.stop()
