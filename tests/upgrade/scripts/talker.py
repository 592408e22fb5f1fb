"""A host of conversations. It appends to all of them without a pause, and counts the appends that have returned."""

from __future__ import annotations

import asyncio

from commands import PATIENCE, obey, settings, until
from services import Conversation

import barrel_p2p
from barrel_p2p import CallError, call, entity

KIND = "support-chat.v2"
KEYS = [f"customer/{number}" for number in range(24)]
PAUSE = 0.2  # seconds between two rounds


class Talker:
    def __init__(self, node, life):
        self.node = node
        self.life = life  # tells this run of the node from its others
        self.done = 0  # rounds
        self.work = None
        self.rests = False

    async def meet(self, names):
        await until(lambda: set(self.node.placement.members()) >= set(names), "all nodes are members")

    async def init(self):
        await self.node.entities.init()

    async def host(self, options):
        self.node.entities.register(KIND, Conversation, **options)

    async def see_hosts(self, names):
        await until(lambda: {self.node.entities.owner(KIND, key) for key in KEYS} == set(names), "all hosts own keys")

    async def talk(self):
        self.work = asyncio.create_task(self._talk())

    async def _talk(self):
        while not self.rests:
            await self._call_all(("append", (self.life, self.done), None))
            self.done += 1
            await asyncio.sleep(PAUSE)

    async def _call_all(self, request, patience=PATIENCE):
        return await asyncio.gather(*(call(entity(KIND, key), request, patience) for key in KEYS))

    async def go_on(self, rounds):
        goal = self.done + rounds
        await until(lambda: self.done >= goal or self.work.done(), f"{rounds} more rounds are done", 1.5 * PATIENCE)
        if self.work.done():
            await self.work

    async def rest(self):
        self.rests = True
        await self.work
        return self.done

    async def conversations(self):
        return [state["lines"] for _, state in await self._call_all("read")]

    async def collect(self):
        """Delete some keys, collect their rows at once, and return the floor."""
        from barrel_p2p.storage.embedded.collection import collect

        for key in range(12):
            await call(entity(KIND, key), ("append", (self.life, 0), None), PATIENCE)
            await self.node.entities.delete(KIND, key)
        driver = self.node.entities._service.hosts[KIND].states.embedded.driver
        await collect(driver)
        return driver.machine.roster.floor

    async def refusal(self, patience, key=KEYS[0]):
        """Why a conversation can't be read. None: it can."""
        try:
            await call(entity(KIND, key), "read", patience)
        except CallError as error:
            return str(error)


if __name__ == "__main__":
    options = settings()
    life = options.pop("life")

    async def main(node):
        await obey(Talker(node, life))

    barrel_p2p.run(main, **options)
