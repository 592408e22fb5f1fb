"""A node that stores samples and reads them back, through the public API of whichever version runs it.

Keys and values are named by their positions in the lists of samples.
"""

from __future__ import annotations

import asyncio

from commands import PATIENCE, obey, set_clock_back, settings, until
from samples import EVERYTHING, KEYS, describe

import barrel_p2p
from barrel_p2p import GenServer, Node, call, receive


class Drawer(GenServer):
    async def init(self, key, state=None):
        self.state = state

    async def handle_call(self, request, from_):
        if request != "read":
            _, self.state = request
            await self.save(self.state)
        return self.state


class Keeper:
    def __init__(self, node: Node) -> None:
        self.node = node

    async def identity(self):
        keys = self.node.keys
        return {"key": keys.public_key.hex(), "pins": {name: key.hex() for name, key in keys.pins.items()}}

    async def pin(self, name, key):
        self.node.keys.pin(name, bytes.fromhex(key))

    async def rotate(self):
        await self.node.rotate_identity()

    async def join(self, name):
        await self.node.join(name)

    async def write_map(self, name, puts, removals):
        kept = self.node.maps.open(name, persist=True)
        for key, value in puts:
            kept[KEYS[key]] = EVERYTHING[value]
        for key in removals:
            del kept[KEYS[key]]

    async def read_map(self, name):
        kept = self.node.maps.open(name, persist=True)
        return {describe(key): describe(kept[key]) for key in kept}

    async def sync_map(self, name):
        await self.node.maps.open(name, persist=True).synced()

    async def run_for(self, days):
        """Let time pass while the node runs. Downtime would not age its tombstones."""
        set_clock_back(-days)

    async def tombstones(self, name):
        return self.node.maps.open(name, persist=True).statistics().tombstones

    async def write_reminders(self, reminders, cancellations):
        for key, value, at in reminders:
            await self.node.reminders.remind(KEYS[key], at, EVERYTHING[value])
        for key in cancellations:
            await self.node.reminders.cancel(KEYS[key])

    async def due_reminders(self, expected):
        """Wait for so many reminders, and take any further ones that fire before a new one."""
        self.node.reminders.subscribe()
        fired = [await receive(timeout=PATIENCE) for _ in range(expected)]
        await self.node.reminders.remind_after("the end", 1)
        while (message := await receive(timeout=PATIENCE))[1] != "the end":
            fired.append(message)
        return [(describe(key), describe(payload)) for _, key, payload, _ in fired]

    async def forget_reminders(self, waiting):
        """Wait until the tombstones of cancelled and fired reminders have expired, and only ``waiting`` are left."""

        def entries():
            series = self.node.statistics().metrics["barrel_p2p.replica.entries"].series
            return series["barrel_p2p_reminder_replica",]

        await until(lambda: entries() == waiting, f"{waiting} reminders are left, and no tombstone")

    async def host(self, kind, store=None):
        self.node.entities.register(kind, Drawer, **({"store": store} if store else {}))

    async def back_up(self, kind, file):
        return await self.node.entities.backup(kind, file)

    async def restore(self, kind, file):
        await self.node.entities.restore(kind, file)

    async def why_no_state(self, kind):
        try:
            await call(barrel_p2p.entity(kind, KEYS[0]), "read", timeout=8)
        except barrel_p2p.CallError as error:
            return f"{type(error).__name__}: {error}"

    async def members(self):
        return sorted(self.node.members())

    async def lead(self, name):
        self.node.election.lead(name, quorum=None)
        _, _, (_, fence) = await receive(timeout=PATIENCE)
        return fence

    async def save_states(self, kind, saves, deletions):
        states = [(key, EVERYTHING[value]) for key, value in saves] + [(key, None) for key in deletions]
        for key, state in states:
            await call(barrel_p2p.entity(kind, KEYS[key]), ("save", state), timeout=PATIENCE)

    async def read_states(self, kind):
        states = [(key, await call(barrel_p2p.entity(kind, key), "read", timeout=PATIENCE)) for key in KEYS]
        return {describe(key): describe(state) for key, state in states if state is not None}


async def main() -> None:
    options = settings()
    set_clock_back(options.pop("days_ago", 0))
    async with Node(**options) as node:
        await obey(Keeper(node))


if __name__ == "__main__":
    asyncio.run(main())
