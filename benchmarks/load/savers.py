"""A node with entities (``host OPTIONS``), and the rival (``pooled URL``). Both talk as ``support/child.py`` says."""

from __future__ import annotations

import asyncio
import gc
import json
import os
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

import asyncpg

from barrel_p2p import GenServer, Node, call, entity
from benchmarks.load.offering import CALLERS, Generator
from benchmarks.support import event_loop

STATE_BYTES: Final = 1000
POOL_SIZE: Final = 10
READY_TIMEOUT_S: Final = 60.0  # until the hosts must answer
TIMEOUT_S: Final = 5.0  # of the rival under load, as that of our calls

_NOISE: Final = os.urandom(2 * STATE_BYTES)  # so that no store gains by compression, or by skipping an equal state

Figures = Sequence[float]


def key(number: int) -> str:
    return f"customer-{number}"


def state(number: int) -> bytes:
    start = number % STATE_BYTES
    return _NOISE[start : start + STATE_BYTES]


async def obey(commands: dict[str, Callable[..., Awaitable[Figures]]]) -> None:
    """A command is a name and its arguments, as a list in JSON."""
    gc.collect()
    gc.freeze()
    print("ready", flush=True)
    while (line := await asyncio.to_thread(sys.stdin.readline)).startswith("["):
        name, *arguments = json.loads(line)
        print("result", *await commands[name](*arguments), flush=True)


# --- ours -------------------------------------------------------------------------------------------------------------


class Saver(GenServer):
    async def init(self, key: str, state: bytes | None = None) -> None:
        self.state = state

    async def handle_call(self, request: bytes, from_: Any) -> bool:
        self.state = request
        await self.save(request)
        return True


class Host:
    """A node with a kind for each store."""

    def __init__(self, node: Node) -> None:
        self._node = node

    async def status(self, kind: str) -> Figures:
        """Whether the node is ready, how many hosts own keys, and how many entities run here."""
        entities = self._node.entities
        owners = {entities.owner(kind, key(number)) for number in range(200)} - {None}
        return int(self._node.ready), len(owners), len(entities.running(kind))

    async def host(self, stores: dict[str, str | None], idle_timeout: float) -> Figures:
        """Register the kinds. Return the seconds until the node is ready."""
        began = time.perf_counter()
        for kind, store in stores.items():
            self._node.entities.register(kind, Saver, store=store, idle_timeout=idle_timeout)
        while not self._node.ready:  # noqa: ASYNC110 - readiness has no event
            await asyncio.sleep(0.02)
        return (time.perf_counter() - began,)


class Caller:
    """A program that hosts nothing, and offers load."""

    def __init__(self, request: Callable[[str, str, bytes], Awaitable[Any]]) -> None:
        self._request = request

    async def aim(self, kind: str, keys: int | None, place: int, nodes: int) -> Figures:
        """Call so many keys in turn, or a new one each time. Wait until the hosts answer, and those keys run."""
        self._generator = Generator(
            lambda number: self._request(kind, key(number % keys if keys else number * nodes + place), state(number))
        )
        async with asyncio.timeout(READY_TIMEOUT_S):
            while not await self._generator.capacity(min(CALLERS) // nodes, 0.5) or self._generator.begun < (keys or 0):
                pass
        return ()

    async def capacity(self, callers: int, seconds: float) -> Figures:
        return (await self._generator.capacity(callers, seconds),)

    async def rush(self, *plan: float) -> Figures:
        """Collections among thousands of waiting calls would take a fifth of the generator's core."""
        gc.disable()
        try:
            return await self._generator.rush(*plan)
        finally:
            gc.enable()
            gc.collect()


async def host(options: str) -> None:
    async with Node(**json.loads(options)) as node:
        ours, caller = Host(node), Caller(lambda kind, name, data: call(entity(kind, name), data))
        commands = [ours.host, ours.status, caller.aim, caller.capacity, caller.rush]
        await obey({command.__name__: command for command in commands})


# --- the rival --------------------------------------------------------------------------------------------------------

TABLE: Final = (
    "CREATE TABLE states (key text PRIMARY KEY, epoch bigint NOT NULL, state bytea) WITH (fillfactor = 80)"  # as ours
)
UPSERT: Final = "INSERT INTO states VALUES ($1, 1, $2) ON CONFLICT (key) DO UPDATE SET state = $2"


async def pooled_rival(url: str) -> None:
    """A program as people write it: asyncpg's own pool, which reconnects, and a timeout around each request."""
    async with asyncpg.create_pool(url, min_size=POOL_SIZE, max_size=POOL_SIZE) as pool:
        await pool.execute(TABLE)

        async def save(name: str, data: bytes) -> None:
            async with asyncio.timeout(TIMEOUT_S):
                await pool.execute(UPSERT, name, data)

        caller = Caller(lambda _, name, data: save(name, data))
        commands = [caller.aim, caller.capacity, caller.rush]
        await obey({command.__name__: command for command in commands})


if __name__ == "__main__":
    event_loop.run({"host": host, "pooled": pooled_rival}[sys.argv[1]](sys.argv[2]))
