"""A node with sessions, users and charges. Files in its directory say which changes of a deploy it has."""

from __future__ import annotations

import asyncio
import os
from dataclasses import dataclass, make_dataclass, replace

from commands import PATIENCE, obey, settings, until

from barrel_p2p import Entity, Node, method, sendable

TTL_MS = 3000
IS_RENAMED = os.path.exists("renamed")
charged: list[int] = []


@sendable("Shop.User")
@dataclass(frozen=os.path.exists("frozen"))
class User:
    name: str
    roles: list[str]


Charge = make_dataclass("Charge", [("card", str), ("cents" if IS_RENAMED else "amount", int, 0)])
sendable("Shop.Charge")(Charge)
Payload = Charge | dict if os.path.exists("converts") else Charge


def charge(key, payload: Payload):
    charged.append(payload["amount"] if isinstance(payload, dict) else payload.cents)


class Billing(Entity):
    kind = "billing"

    @method
    async def plan(self, cents):
        await self.remind_after("charge", 0, payload=Charge("visa", cents))

    async def handle_reminder(self, name, payload: Payload):
        if not IS_RENAMED:
            await asyncio.Event().wait()  # It stays stored for the next release.
        charge(name, payload)


class Shop:
    def __init__(self, node):
        self.node = node
        self.users = node.maps.open("users", persist=True)

    async def open_sessions(self, expires):
        self.sessions = await self.node.maps.aopen("sessions", persist=True, **({"ttl_ms": TTL_MS} if expires else {}))

    async def log_in(self, name):
        self.sessions[name] = 1
        await self.sessions.flush()

    async def has_sessions(self, names):
        await until(lambda: sorted(self.sessions) == names, f"the sessions are {names}")

    async def compare_sessions(self):
        await self.sessions.synced()
        return sorted(self.sessions)

    async def add_user(self, name):
        try:
            self.users[name] = User(name, ["admin"])
        except TypeError as error:
            return str(error)

    async def user(self, name):
        """Return the user's fields, and whether a change of them raises."""
        await until(lambda: name in self.users, "the user is here")
        try:
            self.users[name].roles.clear()
        except TypeError:
            self.users[name] = replace(self.users[name])
            return vars(self.users[name]), True
        return vars(self.users[name]), False

    async def plan_charges(self):
        self.node.entities.register(Billing)
        await Billing.ref("ann", timeout=PATIENCE).plan(500)
        await self.node.reminders.remind_after(("charge", "bob"), 0, Charge("visa", 700))

    async def run_charges(self):
        self.node.entities.register(Billing)
        self.node.reminders.handle("charge", charge)

    async def charged(self, count):
        await until(lambda: len(charged) >= count, "the charges have run")
        return sorted(charged)


async def main():
    async with Node(**settings()) as node:
        await obey(Shop(node))


asyncio.run(main())
