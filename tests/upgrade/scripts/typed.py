"""Typed methods, atomic calls and the other requests to entities, each aimed at one host. Clients use them too."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from uuid import uuid4

from commands import PATIENCE, until

from barrel_p2p import CallError, CallTimeout, Entity, Refused, Stop, idempotency_key, method


class Overdrawn(Refused):
    pass


class Wallet(Entity):
    kind = "wallet"

    async def init(self, key, state=None):
        self.balance = state or 0
        self.opened = asyncio.Event()

    @method
    async def read(self, *, times: int = 1) -> int:
        return self.balance * times

    @method(concurrent=True)
    async def wait(self) -> None:
        await self.opened.wait()

    @method
    async def open(self) -> None:
        self.opened.set()

    @method(concurrent=True)
    async def count(self, end: int):
        for number in range(end):
            yield number

    @method
    async def refuse(self) -> None:
        raise Overdrawn("no money")

    @method(atomic=True)
    async def add(self, amount: int, note: str = "") -> int:
        self.balance += amount
        await self.save(self.balance)
        return self.balance

    @method(atomic=True)
    async def close(self):
        await self.save(-1)
        return Stop()

    @method(atomic=True)
    async def pay(self, payee: str) -> None:
        await self.remind_after(idempotency_key(), 0, payload=payee)

    async def handle_reminder(self, name: str, payload: str) -> None:
        await wallet(payload, idempotency_key("later")).add(11)
        await wallet(payload).open()


def wallet(key, request_id=None):
    return Wallet.ref(key, timeout=PATIENCE, request_id=request_id)


async def see_hosts(node, hosts):
    await until(lambda: {node.entities.owner(Wallet, key) for key in range(200)} == set(hosts), f"{hosts} are hosts")


def new_key(node, host):
    keys = (uuid4().hex for _ in range(1000))
    return next(key for key in keys if node.entities.owner(Wallet, key) == host)


async def error_of(awaitable):
    (result,) = await asyncio.gather(awaitable, return_exceptions=True)
    return result


async def methods(node, host):
    key = new_key(node, host)
    assert await wallet(key).read(times=2) == 0
    assert isinstance(await error_of(wallet(key).refuse()), Overdrawn)
    assert isinstance(await error_of(Wallet.ref(key, timeout=0.05).wait()), CallTimeout)
    await asyncio.gather(wallet(key).wait(), wallet(key).open())
    assert [number async for number in wallet(key).count(40)] == list(range(40))
    async with aclosing(wallet(key).count(10**9)) as endless:
        assert await anext(endless) == 0


async def atomic_calls(node, host):
    key = new_key(node, host)
    assert sorted(await asyncio.gather(*(wallet(key).add(1) for _ in range(3)))) == [1, 2, 3]
    assert await wallet(key, "once").add(5) == 8
    assert await wallet(key, "once").add(5, "") == 8
    assert (await error_of(wallet(key, "once").add(6))).reason == "request_id_reused"
    for _ in range(2):
        assert isinstance(await error_of(wallet(key, "last").close()), CallError)
    assert await wallet(key).read() == -1


async def outbox(node, payer_host, payee_host):
    payee = new_key(node, payee_host)
    await wallet(new_key(node, payer_host)).pay(payee)
    await wallet(payee).wait()
    assert await wallet(payee).read() == 11


async def administration(node, host):
    key = new_key(node, host)
    await wallet(key).add(7)
    assert await node.entities.state(Wallet, key, through=host) == 7
    assert await node.entities.restart(Wallet, key, through=host)
    assert await node.entities.delete(Wallet, key, through=host)
    assert await wallet(key).read() == 0
