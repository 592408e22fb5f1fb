"""A host of accounts and of the manual's outbox. The credits of a batch fail while its file ``closed ...`` exists."""

from __future__ import annotations

import asyncio
from pathlib import Path

from commands import PATIENCE, obey, reminders_of, settings, until

import barrel_p2p
from barrel_p2p import Entity, Refused, idempotency_key, method
from barrel_p2p.entities.admin.wire import Scan
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.record import decode

ACCOUNTS = range(8)


def is_closed(batch):
    return Path(f"closed {batch}").exists()


class Account(Entity):
    kind = "account"

    async def init(self, key, state=None):
        self.entries = state or []

    @method(atomic=True)
    async def book(self, entry):
        self.entries.append(entry)
        await self.save(self.entries)

    @method(atomic=True)
    async def statement(self):
        return bytes(300_000)


class Transfer(Entity):
    kind = "transfer"

    @method(atomic=True)
    async def begin(self):
        await self.remind_after(idempotency_key(), 0)

    async def handle_reminder(self, name):
        batch, payer = self.key
        await Account.ref(payer, request_id=idempotency_key("debit")).book(f"debit {batch}")
        if is_closed(batch):
            raise Refused("no credits at present")
        await Account.ref(payer ^ 1, request_id=idempotency_key("credit")).book(f"credit {batch}")


class Bank:
    def __init__(self, node):
        self.node = node
        node.entities.register(Account)
        node.entities.register(Transfer)

    async def ready(self):
        await until(lambda: self.node.ready, "the node is ready")

    async def begin(self, batch):
        await asyncio.gather(*(Transfer.ref((batch, payer), timeout=PATIENCE).begin() for payer in ACCOUNTS))

    async def routes(self, batch):
        """The hosts of each transfer and its payer."""
        owner = self.node.entities.owner
        return [f"{owner(Transfer, (batch, payer))} {owner(Account, payer)}" for payer in ACCOUNTS]

    async def displace_replies(self, label):
        """Only a held reply outlasts these."""
        for key in ACCOUNTS:
            for number in range(2):
                await Account.ref(key, timeout=PATIENCE, request_id=(label, number)).statement()

    async def entries(self):
        return [sorted(await self.node.entities.state(Account, key) or ()) for key in ACCOUNTS]

    async def is_finished(self, batch):
        return not any([await reminders_of(self.node, "transfer", (batch, payer)) for payer in ACCOUNTS])

    async def count_held(self):
        entries, cursor = {}, None
        while cursor != 0:
            page = await self.node.entities._admin.ask("account", self.node.name, Scan(cursor or 0, True))
            entries.update(page.entries)
            cursor = page.cursor
        records = [decode(entries[Key(key).row()]) for key in ACCOUNTS]
        return sum(reply.pinned_s >= 86_400 for record in records for reply in record.replies.values())


if __name__ == "__main__":

    async def main(node):
        await obey(Bank(node))

    barrel_p2p.run(main, **settings())
