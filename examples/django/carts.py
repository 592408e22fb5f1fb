"""A node that runs shopping carts: ``python carts.py``."""

import asyncio

import barrel_p2p
from barrel_p2p import Entity, method


class Cart(Entity):
    kind = "cart"

    async def init(self, key: str, state: list[str] | None = None) -> None:
        self.items = state or []

    @method
    async def add(self, item: str) -> list[str]:
        self.items.append(item)
        await self.save(self.items)
        return self.items


async def main(node):
    node.entities.register(Cart)
    print(f"{node.name} runs carts", flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    barrel_p2p.run(main, "carts@127.0.0.1")
