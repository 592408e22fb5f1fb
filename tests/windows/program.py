"""The node that runs on Windows. Its argument has its options as JSON, and it prints a line when it listens."""

from __future__ import annotations

import asyncio
import json
import sys
import time

from barrel_p2p import Entity, Node, Stream, method


class Ledger(Entity):
    kind = "ledger"

    async def init(self, key: int, state: list[int] | None = None) -> None:
        self.entries = state or []

    @method
    async def append(self, entry: int) -> None:
        self.entries.append(entry)
        await self.save(self.entries)

    @method
    async def read(self) -> list[int]:
        return self.entries


async def mirror(stream: Stream) -> None:
    await stream.write((await stream.read())[::-1])


async def main(node: Node) -> None:
    def echo(value: object) -> tuple[str, object]:
        return sys.platform, value

    def block(seconds: float) -> None:
        time.sleep(seconds)

    async def copy_price(source: str, target: str) -> bool:
        prices = await node.maps.aopen("prices")
        if source in prices:
            prices[target] = prices[source]
        return target in prices

    def accept_streams() -> None:
        node.streams.register_acceptor("mirror", mirror)

    def host_ledgers() -> None:
        node.entities.register(Ledger)

    async with node:
        for function in (echo, block, copy_price, accept_streams, host_ledgers):
            node.export(function, module="program")
        print("listening", flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    options = json.loads(sys.argv[1])
    peers = {name: tuple(address) for name, address in options.pop("peers", {}).items()}
    asyncio.run(main(Node(peers=peers, **options)))
