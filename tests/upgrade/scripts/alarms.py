"""A host whose entities set reminders. Each reminder that runs is counted in the state."""

import asyncio

from commands import PATIENCE, obey, settings, until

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

    async def handle_call(self, request, from_):
        return "a request that names no method"

    async def handle_reminder(self, name):
        self.rung.append(name)
        await self.save(self.rung)


class Program:
    def __init__(self, node):
        self.node = node

    async def host(self, store):
        if hasattr(Entity, "cancel_reminder"):
            from barrel_p2p.entities.record import layout
            from barrel_p2p.entities.reminders import table

            layout.RETURN_S = table.POLL_INTERVAL_S = 0.5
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

    async def read_atomically(self, host):
        class Later(Entity):
            kind = "alarm"

            @method(atomic=True)
            async def read(self): ...

        key = next(key for key in range(200) if self.node.entities.owner("alarm", key) == host)
        return await Later.ref(key, timeout=None).read()

    async def has_moved(self):
        await until(lambda: not self.node.reminders._service.copy.entries(), "the table is empty")

    async def waiting(self):
        admin = self.node.entities._admin
        return [each.name async for page in admin.pages("alarm", None, of_reminders=True) for each in page.reminders]

    async def backup(self, path, through):
        return await self.node.entities.backup("alarm", path, through=through)

    async def restore(self, path):
        await self.node.entities.restore("alarm", path)


if __name__ == "__main__":

    async def main(node):
        await obey(Program(node))

    barrel_p2p.run(main, **settings())
