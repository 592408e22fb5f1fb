"""A host of accounts with atomic methods. Each deposit has a request id, and sets a reminder with a payload."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from itertools import count
from typing import NamedTuple

from commands import PATIENCE, obey, reminders_of, settings, until

import barrel_p2p
from barrel_p2p import Entity, method

KEYS = [*(f"account-{number}" for number in range(6)), b"\xffbinary", ("branch", 17)]


class Money(NamedTuple):
    amount: Decimal
    currency: str


@dataclass
class Transfer:
    money: Money
    day: date
    tags: frozenset[str]


#: A record has a digest of the arguments, which must be the same in the next release.
TRANSFER = Transfer(Money(Decimal("9.50"), "EUR"), date(2026, 3, 1), frozenset(("rent", "März")))


class Account(Entity):
    kind = "account"

    async def init(self, key, state=None):
        self.deposits, self.receipts = state or ([], [])

    @method(atomic=True)
    async def deposit(self, name: str, transfer: Transfer, *, receipt_s: float) -> int:
        self.deposits.append(name)
        await self.save((self.deposits, self.receipts))
        await self.remind_after(name, receipt_s, payload=transfer)
        return len(self.deposits)

    async def handle_reminder(self, name: str, payload: Transfer):
        assert payload == TRANSFER
        self.receipts.append(name)
        await self.save((self.deposits, self.receipts))


class Till(Entity):
    kind = "till"

    async def init(self, key, state=None):
        self.total = state or 0

    @method(atomic=True)
    async def add(self, amount: int, note: str = "") -> int:
        self.total += amount
        await self.save(self.total)
        return self.total

    @method(atomic=True)
    async def pay_all(self) -> list[int]:
        """Only a host of 0.12.0 makes these calls."""
        return [await Till.ref(key, timeout=PATIENCE, request_id=(self.request_id, 1)).add(1, "") for key in KEYS]


class Bank:
    def __init__(self, node):
        self.node = node
        self.done = []
        self.work = None
        self.rests = False

    async def name(self):
        return self.node.name

    async def host(self, store):
        self.node.entities.register(Account, store=store)

    async def host_tills(self):
        self.node.entities.register(Till)

    async def owners_of_tills(self):
        return sorted({str(self.node.entities.owner(Till, key)) for key in KEYS})

    async def pay_all(self, request_id):
        return [await Till.ref(key, timeout=PATIENCE, request_id=request_id).pay_all() for key in range(8)]

    async def add(self, request_id):
        return [await Till.ref(key, timeout=PATIENCE, request_id=request_id).add(1, "") for key in KEYS]

    async def ready(self):
        await until(lambda: self.node.ready, "the node is ready")

    async def deposit(self, name, receipt_s):
        accounts = [Account.ref(key, timeout=PATIENCE, request_id=(name, 7)) for key in KEYS]
        return await asyncio.gather(*(one.deposit(name, TRANSFER, receipt_s=receipt_s) for one in accounts))

    async def begin(self, life):
        async def work():
            for number in count():
                await self.deposit(name := f"{life} {number}", 2)
                self.done.append(name)
                await asyncio.sleep(0.5)
                if self.rests:
                    return

        self.work = asyncio.create_task(work())

    async def rest(self):
        self.rests = True
        await self.work
        return self.done

    async def accounts(self):
        """The deposits, the receipts and the reminders of each key."""
        entities = self.node.entities
        found = [(*await entities.state(Account, key), await reminders_of(self.node, "account", key)) for key in KEYS]
        return [list(map(sorted, one)) for one in found]

    async def backup(self, path):
        await self.node.entities.backup(Account, path)

    async def restore(self, path):
        await self.node.entities.restore(Account, path)


if __name__ == "__main__":

    async def main(node):
        await obey(Bank(node))

    barrel_p2p.run(main, **settings())
