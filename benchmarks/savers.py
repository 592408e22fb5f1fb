"""The programs of ``saves.py`` and ``load.py``: a node with entities, and the rival. They talk as ``child.py`` says.

python benchmarks/savers.py host '{"name": "alice@127.0.0.1", ...}'
python benchmarks/savers.py rival postgresql://...
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import json
import os
import statistics
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final

import asyncpg

import event_loop
from barrel_p2p import BarrelError, Entity, GenServer, Node, call, entity, method, spawn
from offering import CALLERS, Generator

STATE_BYTES: Final = 1000
KEYS: Final = 50
FILLERS: Final = 500  # callers that save new keys
POOLS: Final = (10, 50)
PATIENCE_S: Final = 60.0  # of a call, so that a busy machine gives a bad figure instead of none
RETRY_S: Final = 0.05  # between two saves of a caller that waits for a failover
TIMEOUT_S: Final = 5.0  # of the rival under load, as that of our calls
LOOK_S: Final = 0.002  # between two looks at the event loop

_NOISE: Final = os.urandom(2 * STATE_BYTES)  # so that no store gains by compression, or by skipping an equal state

Save = Callable[[str, bytes], Awaitable[Any]]
Figures = Sequence[float]


def key(number: int) -> str:
    return f"customer-{number}"


def state(number: int) -> bytes:
    start = number % STATE_BYTES
    return _NOISE[start : start + STATE_BYTES]


async def keep_saving(save: Save, callers: int, seconds: float) -> Figures:
    """Each caller saves its own key. Return the saves, the seconds, and the median and 99th percentile of a save."""
    times: list[float] = []
    began = time.perf_counter()

    async def caller(name: str) -> None:
        now = time.perf_counter()
        while True:
            await save(name, state(len(times)))
            before, now = now, time.perf_counter()
            times.append(now - before)
            if now - began >= seconds:
                return

    await asyncio.gather(*(caller(key(number)) for number in range(callers)))
    took = time.perf_counter() - began
    return len(times), took, statistics.median(times), sorted(times)[len(times) * 99 // 100]


class Pauses:
    """Callers that retry, and the longest time in which one of them has had no answer."""

    def __init__(self, save: Save, errors: tuple[type[BaseException], ...]) -> None:
        self._save = save
        self._errors = errors
        self._longest = 0.0
        self._has_ended = False

    async def begin(self) -> Figures:
        await asyncio.gather(*(self._save(key(number), state(0)) for number in range(KEYS)))
        self._callers = asyncio.gather(*map(self._keep_saving, range(KEYS)))
        return ()

    async def end(self) -> Figures:
        self._has_ended = True
        await self._callers
        return (self._longest,)

    async def _keep_saving(self, number: int) -> None:
        answered, has_failed = time.perf_counter(), False
        while has_failed or not self._has_ended:
            await asyncio.sleep(RETRY_S)
            try:
                await self._save(key(number), state(number))
            except self._errors:
                has_failed = True
            else:
                now = time.perf_counter()
                self._longest, answered, has_failed = max(self._longest, now - answered), now, False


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

    async def handle_call(self, request: bytes, from_: Any) -> bool | bytes | None:
        if not request:
            return self.state
        self.state = request
        await self.save(request)
        return True


class EchoServer(GenServer):
    @method
    async def echo(self, data: bytes) -> bytes:
        return data


class Echo(Entity, EchoServer):
    kind = "echo"


class Host:
    """A node with a kind for each store."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._longest_stall = 0.0
        self._new_keys = map(key, itertools.count(KEYS))

    @staticmethod
    def _save(kind: str, name: str, data: bytes) -> Awaitable[Any]:
        return call(entity(kind, name), data, timeout=PATIENCE_S)

    async def save(self, kind: str, callers: int, seconds: float) -> Figures:
        return await keep_saving(partial(self._save, kind), callers, seconds)

    async def read(self, kind: str, callers: int, seconds: float) -> Figures:
        return await keep_saving(lambda name, _: self._save(kind, name, b""), callers, seconds)

    async def save_new(self, kind: str, callers: int, seconds: float) -> Figures:
        return await keep_saving(lambda _, data: self._save(kind, next(self._new_keys), data), callers, seconds)

    async def offer_echoes(self) -> Figures:
        self._node.entities.register(Echo)
        for name in map(key, range(KEYS)):
            await EchoServer.start(name=name)
        return ()

    async def echo(self, as_entities: bool, callers: int, seconds: float) -> Figures:
        """Each plain server runs on the node that owns the key of its name."""
        owners = {name: self._node.entities.owner(Echo.kind, name) for name in map(key, range(callers))}
        handles = {name: Echo.ref(name) if as_entities else EchoServer.at((name, owners[name])) for name in owners}
        return await keep_saving(lambda name, data: handles[name].echo(data), callers, seconds)

    async def fill(self, kind: str, first: int, end: int) -> Figures:
        """Save each of these keys once."""
        numbers = iter(range(first, end))

        async def caller() -> None:
            for number in numbers:
                await self._save(kind, key(number), state(number))

        await asyncio.gather(*(caller() for _ in range(FILLERS)))
        return ()

    async def status(self, kind: str) -> Figures:
        """Whether the node is ready, how many hosts own keys, and how many entities run here."""
        entities = self._node.entities
        owners = {entities.owner(kind, key(number)) for number in range(200)} - {None}
        return int(self._node.ready), len(owners), len(entities.running(kind))

    async def watch(self) -> Figures:
        spawn(self._watch)
        return ()

    async def _watch(self) -> None:
        while True:
            began = time.perf_counter()
            await asyncio.sleep(LOOK_S)
            self._longest_stall = max(self._longest_stall, time.perf_counter() - began - LOOK_S)

    async def stall(self) -> Figures:
        return (self._longest_stall,)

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
        async with asyncio.timeout(PATIENCE_S):
            while not await self._generator.capacity(max(CALLERS) // nodes, 0.5) or self._generator.begun < (keys or 0):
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
        pauses = Pauses(lambda name, data: call(entity("embedded", name), data), (BarrelError,))
        commands = [ours.host, ours.save, ours.read, ours.fill, ours.status, ours.watch, ours.stall]
        commands += [ours.save_new, ours.offer_echoes, ours.echo]
        commands += [caller.aim, caller.capacity, caller.rush, pauses.begin, pauses.end]
        await obey({command.__name__: command for command in commands})


# --- the rival --------------------------------------------------------------------------------------------------------

TABLE: Final = (
    "CREATE TABLE states (key text PRIMARY KEY, epoch bigint NOT NULL, state bytea) WITH (fillfactor = 80)"  # as ours
)
UPDATE: Final = "UPDATE states SET state = $3 WHERE key = $1 AND epoch = $2"
SELECT: Final = "SELECT state FROM states WHERE key = $1"
UPSERT: Final = "INSERT INTO states VALUES ($1, 1, $2) ON CONFLICT (key) DO UPDATE SET state = $2"


async def rival(url: str) -> None:
    """The pool is a list of prepared statements. That of asyncpg would reset each connection with a round trip."""
    connections = [await asyncpg.connect(url) for _ in range(max(POOLS))]
    await connections[0].execute(TABLE)
    await connections[0].executemany("INSERT INTO states VALUES ($1, 1)", [(key(number),) for number in range(KEYS)])
    updates, selects = [[await connection.prepare(sql) for connection in connections] for sql in (UPDATE, SELECT)]

    async def run(statements: list[Any], size: int, callers: int, seconds: float) -> Figures:
        free, turns = statements[:size], asyncio.Semaphore(size)

        async def request(name: str, data: bytes) -> None:
            async with turns:
                statement = free.pop()
                await (statement.fetch(name, 1, data) if statements is updates else statement.fetch(name))
                assert statement.get_statusmsg() in ("UPDATE 1", "SELECT 1")
                free.append(statement)

        return await keep_saving(request, callers, seconds)

    await obey({"save": partial(run, updates), "read": partial(run, selects)})
    await asyncio.gather(*(connection.close() for connection in connections))


async def pooled_rival(url: str) -> None:
    """A program as people write it: asyncpg's own pool, which reconnects, and a timeout around each request."""
    async with asyncpg.create_pool(url, min_size=min(POOLS), max_size=min(POOLS)) as pool:
        await pool.execute(TABLE)

        async def save(name: str, data: bytes) -> None:
            async with asyncio.timeout(TIMEOUT_S):
                await pool.execute(UPSERT, name, data)

        caller = Caller(lambda _, name, data: save(name, data))
        pauses = Pauses(save, (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError))
        commands = [caller.aim, caller.capacity, caller.rush, pauses.begin, pauses.end]
        await obey({command.__name__: command for command in commands})


if __name__ == "__main__":
    event_loop.run({"host": host, "rival": rival, "pooled": pooled_rival}[sys.argv[1]](sys.argv[2]))
