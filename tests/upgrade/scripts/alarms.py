"""A host whose entities set reminders. Each reminder that runs is counted in the state."""

import asyncio

from commands import PATIENCE, obey, reminders_of, settings, until

import barrel_p2p
from barrel_p2p import Entity, method

KEYS = [*(f"user-{number}" for number in range(20)), b"\xffbinary", ("order", 17)]


class Alarm(Entity):
    kind = "alarm"

    async def init(self, key, state=None):
        self.rung = state or []

    @method
    async def plan(self, name, seconds):
        await self.remind_after(name, seconds)

    @method
    async def read(self):
        return self.rung

    async def handle_reminder(self, name):
        self.rung.append(name)
        await self.save(self.rung)


class Program:
    def __init__(self, node):
        self.node = node

    async def host(self, store):
        self.node.entities.register(Alarm, store=store)

    async def see_hosts(self, names):
        def owners():
            return {self.node.entities.owner("alarm", key) for key in range(200)}

        await until(lambda: self.node.ready and owners() == set(names), "these nodes are the hosts")

    async def plan(self, name, seconds):
        await asyncio.gather(*(Alarm.ref(key, timeout=PATIENCE).plan(name, seconds) for key in KEYS))

    async def rung(self, name):
        """What each key has run, as soon as all have run this reminder."""
        while True:
            found = await asyncio.gather(*(Alarm.ref(key, timeout=PATIENCE).read() for key in KEYS))
            if all(name in each for each in found):
                return found
            await asyncio.sleep(0.2)

    async def count_in_table(self):
        return len(self.node.reminders._service.copy.entries())

    async def waiting(self):
        return [await reminders_of(self.node, "alarm", key) for key in KEYS]


if __name__ == "__main__":

    async def main(node):
        await obey(Program(node))

    barrel_p2p.run(main, **settings())
