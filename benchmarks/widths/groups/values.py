"""The values of models in calls, and the methods of pools."""

from __future__ import annotations

import asyncio
import enum
import math
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any, Final

from barrel_p2p import GenServer, call, method, via
from barrel_p2p.testing import LocalCluster
from benchmarks.widths.parts import Echo
from benchmarks.widths.timing import each, group, timed, until

PART_BYTES: Final = 256_000  # as in the manual


class Role(enum.StrEnum):
    ADMIN = "admin"


@dataclass
class TeamOfTexts:
    roles: dict[str, str]


@dataclass
class TeamOfEnums:
    roles: dict[str, Role]


class Model(GenServer):
    async def init(self, state: Any = None) -> None:
        self.state = state

    @method
    async def get(self) -> Any:
        return self.state

    @method(idempotent=True)
    async def get_idempotent(self) -> Any:
        return self.state

    @method(hedged=True)
    async def get_hedged(self) -> Any:
        return self.state

    @method(concurrent=True)
    async def parts(self) -> AsyncIterator[bytes]:
        for start in range(0, len(self.state), PART_BYTES):
            yield self.state[start : start + PART_BYTES]


@group(3, 10, nodes=0, is_new=True)
async def pool_methods(n: int) -> None:
    async with LocalCluster(n + 1) as cluster:
        caller, *workers = cluster.nodes
        for number, node in enumerate(workers):
            await Model.start(name=via("pool", "model", meta={"version": number}), node=node)
        await until(lambda: len(caller.registry.lookup("model")) == n)

        def pool(**choice: Any) -> Any:
            return Model.at(via("pool", "model", **choice), node=caller)

        await asyncio.gather(*(pool().get() for _ in range(10 * n)))
        await each(plain := "a method of a pool of n instances", 2000, lambda _: pool().get())
        await each("an `idempotent` method", 2000, lambda _: pool().get_idempotent(), plain)
        await each("a `hedged` method", 2000, lambda _: pool().get_hedged(), plain)
        await each(one := "`where` with one value", 2000, lambda _: pool(where={"version": 0}).get())
        await each("`where` with a set of two", 2000, lambda _: pool(where={"version": {0, 1}}).get(), one)


@group(1, 10_000, nodes=2, is_new=True)
async def values_in_calls(n: int, cluster: LocalCluster) -> None:
    alice, bob = cluster.nodes
    count = 1000 if n < 100 else 50

    async def time_replies(row: str, reply: Any, beside: str | None = None) -> None:
        model = Model.at(await Model.start(reply, node=bob), node=alice)
        await model.get()
        await each(row, count, lambda _: model.get(), beside)

    await time_replies(finite := "a reply with n finite floats", [0.5] * n)
    await time_replies("a reply with n floats, and one is NaN", [0.5] * (n - 1) + [math.nan], finite)
    echo, users = await Echo.start(node=bob), [f"user {number}" for number in range(n)]
    texts, enums = TeamOfTexts(dict.fromkeys(users, "admin")), TeamOfEnums(dict.fromkeys(users, Role.ADMIN))
    await each(plain := "the same with texts", count, lambda _: call(echo, texts, node=alice))
    await each("a call with n enums in a field's dict", count, lambda _: call(echo, enums, node=alice), plain)


@group(1, 50, nodes=2, is_new=True)
async def weights(n: int, cluster: LocalCluster) -> None:
    alice, bob = cluster.nodes
    model = Model.at(await Model.start(bytes(n * 1_000_000), node=bob), node=alice)
    await model.get()
    with timed(whole := "the same in one reply", n):
        await model.get()
    with timed("n MB of weights in parts, per MB", n, whole):
        async for _ in model.parts():
            pass
