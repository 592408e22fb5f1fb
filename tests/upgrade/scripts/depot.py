"""A node with what 0.13.0 began to store: the id of its cluster, the attempts of reminders, and pages of replies.

Its visits need 0.14.0, which began to store deleted maps, and the stamps of keys in a backup.
"""

from __future__ import annotations

from dataclasses import dataclass

from commands import PATIENCE, obey, settings, until

import barrel_p2p
from barrel_p2p import Entity, attempt, method

#: The numbers of the attempts that have run in this process. Each of them fails.
attempts: dict[str, list[int]] = {"entity": [], "function": []}


@dataclass(frozen=not barrel_p2p.__version__.startswith("0.13."))
class Crate:
    """Only 0.13.0 stores an object that isn't frozen."""

    items: list[str]


def fail(owner):
    attempts[owner].append(attempt())
    raise ConnectionError("the courier doesn't answer")


class Parcel(Entity):
    kind = "parcel"

    async def init(self, key, state=None):
        self.scans = state or 0

    @method(atomic=True)
    async def scan(self):
        self.scans += 1
        await self.save(self.scans)
        return self.scans

    @method
    async def ship(self):
        await self.remind_after("ship", 0)

    async def handle_reminder(self, name):
        fail("entity")


class Depot:
    def __init__(self, node):
        self.node = node
        node.entities.register(Parcel)
        node.reminders.handle("collect", lambda key, payload: fail("function"))

    async def init(self):
        self.crates = self.node.maps.open("crates", persist=True)
        is_new = await self.node.entities.init()
        await until(lambda: self.node.ready, "the node is ready")
        return is_new

    async def fill(self):
        self.crates["tea"] = Crate(["green", "black"])
        await Parcel.ref("late", timeout=PATIENCE).ship()
        await self.node.reminders.remind_after(("collect", 1), 0)

    async def items(self):
        return self.crates["tea"].items

    async def visit(self, *names):
        """Return the visitors of the last hour."""
        visits = await self.node.maps.aopen("visits", persist=True, ttl_ms=3_600_000)
        visits.update(dict.fromkeys(names, True))
        return sorted(visits)

    async def delete_crates(self):
        self.node.maps.delete("crates")

    async def scan(self, count):
        return [await Parcel.ref("busy", timeout=PATIENCE, request_id=each).scan() for each in range(count)]

    async def attempts(self, count):
        await until(lambda: all(len(each) >= count for each in attempts.values()), "both reminders have run")
        return attempts


if __name__ == "__main__":

    async def main(node):
        await obey(Depot(node))

    barrel_p2p.run(main, **settings())
