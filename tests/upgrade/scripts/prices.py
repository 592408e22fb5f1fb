"""A node that stores objects with code of their own: in a saved state, in a map, and as a reminder's payload."""

from __future__ import annotations

import os
from dataclasses import dataclass

from commands import PATIENCE, obey, settings, until

import barrel_p2p
from barrel_p2p import BarrelError, Entity, method, sendable

reminded: list[int] = []


@dataclass
class Price:
    cents: int

    def __init__(self, cents):
        self.cents = abs(cents)


if os.path.exists("registered"):
    sendable("prices:Price")(Price)


@sendable("Shop.Parcel")
@dataclass
class Parcel:
    """Today's sender refuses it, but stored ones must still open."""

    weights: list[int]

    def __post_init__(self):
        self.weights.append(0)


class Shelf(Entity):
    kind = "shelf"

    async def init(self, key, state=None):
        self.price = state

    @method
    async def put(self, cents):
        await self.save(Price(cents))


class Shop:
    def __init__(self, node):
        self.node = node
        self.prices = node.maps.open("prices", persist=True)
        node.entities.register(Shelf)

    async def fill(self):
        await Shelf.ref("tea", timeout=PATIENCE).put(100)
        self.prices.update(tea=[Price(200)], parcel=Parcel([7]))
        await self.node.reminders.remind_after(("reprice", "tea"), 0, Price(300))

    async def handle_reminders(self):
        self.node.reminders.handle("reprice", lambda key, price: reminded.append(price.cents))

    async def read(self, place):
        try:
            if place == "state":
                return (await self.node.entities.state("shelf", "tea")).cents
            return self.prices["tea"][0].cents if place == "map" else self.prices["parcel"].weights[0]
        except BarrelError as error:
            return f"{type(error).__name__}: {error}"

    async def reminded(self):
        await until(lambda: reminded, "the reminder has run")
        return reminded


if __name__ == "__main__":

    async def main(node):
        await obey(Shop(node))

    barrel_p2p.run(main, **settings())
