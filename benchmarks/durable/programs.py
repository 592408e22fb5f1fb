"""The same counter in each system, and its callers. The arguments are a role and its options as JSON.

A caller answers the command ``OPERATION CALLERS SECONDS`` with the calls per second.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import secrets
import sys
import time
import uuid
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any, Final

from barrel_p2p import Entity, Node, method
from benchmarks.support import event_loop
from benchmarks.support.program import commands

PADDING: Final = secrets.token_urlsafe(750)  # 1,000 bytes
TIMEOUT_S: Final = 60.0
POOL_SIZE: Final = 25


async def drive(read: Callable[[int], Awaitable[int]], add: Callable[[int, str | None], Awaitable[int]]) -> None:
    """Both operations return the count of a key. It is checked, so that a lost or doubled save ends the run."""
    counts: Counter[int] = Counter()
    new_keys = itertools.count(1_000_000)

    async def caller(operation: str, own_key: int, end: float) -> int:
        calls = 0
        while not calls or time.perf_counter() < end:
            key = next(new_keys) if operation == "create" else own_key
            if operation == "read":
                count = await read(key)
            else:
                count = await add(key, str(uuid.uuid4()) if operation == "save_with_id" else None)
                counts[key] += 1
            assert count == counts[key], f"key {key} has the count {count} after {counts[key]} saves"
            calls += 1
        return calls

    print("ready", flush=True)
    async for operation, callers, seconds in commands():
        began = time.perf_counter()
        calls = await asyncio.gather(*(caller(operation, key, began + float(seconds)) for key in range(int(callers))))
        print("result", sum(calls) / (time.perf_counter() - began), flush=True)


class Tally(Entity):
    kind = "tally"

    async def init(self, key: int, state: tuple[int, str] | None = None) -> None:
        self.count, _ = state or (0, "")

    @method
    async def read(self) -> int:
        return self.count

    @method(atomic=True)
    async def add(self) -> int:
        self.count += 1
        await self.save((self.count, PADDING))
        return self.count


async def our_host(**options: Any) -> None:
    async with Node(**options) as node:
        node.entities.register(Tally)
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.readline)


async def our_caller(hosts: list[str], **options: Any) -> None:
    async with Node(**options) as node:
        async with asyncio.timeout(TIMEOUT_S):
            while {node.entities.owner(Tally.kind, key) for key in range(200)} != set(hosts):  # noqa: ASYNC110
                await asyncio.sleep(0.2)
        await drive(
            lambda key: Tally.ref(key, timeout=TIMEOUT_S).read(),
            lambda key, request_id: Tally.ref(key, timeout=TIMEOUT_S, request_id=request_id).add(),
        )


SCHEMA: Final = """
CREATE TABLE tallies (key bigint PRIMARY KEY, count bigint NOT NULL, padding text NOT NULL);
CREATE TABLE replies (request_id text PRIMARY KEY, count bigint NOT NULL)
"""
READ: Final = "SELECT count FROM tallies WHERE key = $1"
ADD: Final = """
INSERT INTO tallies VALUES ($1, 1, $2)
ON CONFLICT (key) DO UPDATE SET count = tallies.count + 1, padding = excluded.padding RETURNING count
"""
ADD_WITH_ID: Final = f"WITH added AS ({ADD}) INSERT INTO replies SELECT $3, count FROM added RETURNING count"


async def postgres_caller(url: str) -> None:
    import asyncpg

    async def skip_reset(connection: object) -> None:
        """The default reset would cost a second round trip for each call."""

    async with asyncpg.create_pool(url, min_size=POOL_SIZE, max_size=POOL_SIZE, reset=skip_reset) as pool:
        await pool.execute(SCHEMA)

        def add(key: int, request_id: str | None) -> Awaitable[int]:
            if request_id is None:
                return pool.fetchval(ADD, key, PADDING)
            return pool.fetchval(ADD_WITH_ID, key, PADDING, request_id)

        await drive(lambda key: pool.fetchval(READ, key), add)


async def restate_service(port: int) -> None:
    import restate
    from granian.constants import Interfaces
    from granian.server.embed import Server

    tally = restate.VirtualObject("tally")

    @tally.handler(kind="shared")
    async def read(context: Any) -> int:
        count, _ = await context.get("state") or (0, "")
        return count

    @tally.handler()
    async def add(context: Any) -> int:
        count, _ = await context.get("state") or (0, "")
        context.set("state", (count + 1, PADDING))
        return count + 1

    await Server(restate.app([tally]), address="127.0.0.1", port=port, interface=Interfaces.ASGINL).serve()


async def restate_caller(admin: str, ingresses: list[str], service: str) -> None:
    import aiohttp

    async with aiohttp.ClientSession(raise_for_status=True) as session:

        async def call(handler: str, key: int, request_id: str | None = None) -> int:
            url = f"{ingresses[key % len(ingresses)]}/tally/{key}/{handler}"
            headers = {"idempotency-key": request_id} if request_id else {}
            async with session.post(url, headers=headers, skip_auto_headers=["Content-Type"]) as response:
                return int(await response.read())

        deadline = time.monotonic() + TIMEOUT_S
        while True:  # until all nodes and partitions answer
            try:
                async with session.post(f"{admin}/deployments", json={"uri": service}):
                    for key in range(30):
                        await call("read", key)
                break
            except aiohttp.ClientError:
                if time.monotonic() > deadline:
                    raise
                await asyncio.sleep(0.5)
        await drive(lambda key: call("read", key), lambda key, request_id: call("add", key, request_id))


if __name__ == "__main__":
    roles = {role.__name__: role for role in (our_host, our_caller, postgres_caller, restate_service, restate_caller)}
    event_loop.run(roles[sys.argv[1]](**json.loads(sys.argv[2])))
