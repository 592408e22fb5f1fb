"""A host whose classes a test chooses, to see that what one version has saved opens in another."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass

from commands import PATIENCE, obey, settings

from barrel_p2p import CallError, Entity, Node, method


class Ledgers:
    def __init__(self, node: Node) -> None:
        self.node = node

    async def host(self, fields, key_type, state_type):
        namespace = {"__name__": "__main__", "dataclass": dataclass, "Counter": Counter}
        exec(f"@dataclass\nclass Money:\n {fields}", namespace)
        self.money = globals()["Money"] = namespace["Money"]

        class Account(Entity):
            kind = "account"

            async def init(self, key, state=None):
                self.state = state

            init.__annotations__.update({"key": eval(key_type, namespace), "state": eval(state_type, namespace)})

            @method
            async def put(self, state):
                await self.save(Counter(state) if isinstance(state, dict) else state)

            @method
            async def show(self):
                return repr(self.state)

        self.account = Account
        self.node.entities.register(Account)

    async def put(self, key, value):
        await self.account.ref(key, timeout=PATIENCE).put(value if isinstance(value, dict) else self.money(value))

    async def show(self, key):
        try:
            return await self.account.ref(key, timeout=PATIENCE).show()
        except (CallError, TypeError) as error:
            return f"{type(error).__name__}: {error}"


async def main() -> None:
    async with Node(**settings()) as node:
        await obey(Ledgers(node))


if __name__ == "__main__":
    asyncio.run(main())
