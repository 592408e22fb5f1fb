"""The CPU time that a backup and a restore of one kind take for each state, on three hosts with the embedded store.

The hosts and the operator's node share one OS process, so its CPU time counts all four, with their disk threads.
A state has about 100 bytes. The restore goes into a new cluster.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, Final

from barrel_p2p import Entity, Node, method
from barrel_p2p.support.slices import batched

HOSTS: Final = 3
TARGETS_US: Final = {"backup": 60, "restore": 400}


class Cart(Entity):
    kind = "cart"

    async def init(self, key: str, state: str | None = None) -> None:
        pass

    @method
    async def fill(self) -> None:
        await self.save(self.key.ljust(100))


@asynccontextmanager
async def cluster(directory: Path) -> AsyncIterator[Node]:
    """Yield the operator's node."""
    names = [f"{directory.name}{number}@127.0.0.1" for number in range(HOSTS)]
    operator = f"{directory.name}-ops@127.0.0.1"
    options: dict[str, Any] = {
        "cookie": "the cookie of this benchmark",
        "contact_nodes": names[:1],
        "admin_nodes": [operator],
        "discovery_dir": directory / "discovery",
        "listen_port": 0,
    }
    async with AsyncExitStack() as stack:
        for name in names:
            host = await stack.enter_async_context(Node(name, data_dir=directory / name, **options))
            host.entities.register(Cart)
        while sum(each.votes for each in await host.entities.hosts(Cart)) < HOSTS:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        node = await stack.enter_async_context(Node(operator, data_dir=directory / operator, **options))
        await node.wait_ready()
        yield node


async def measure(name: str, work: Awaitable[object], states: int) -> None:
    began = time.process_time()
    await work
    microseconds = (time.process_time() - began) / states * 1e6
    print(f"{name}: {microseconds:.0f} µs of CPU time for each state (target: {TARGETS_US[name]})", flush=True)


async def main(states: int, directory: Path) -> None:
    file = directory / "carts.backup"
    async with cluster(directory / "old") as node:
        for numbers in batched(range(states), 200):
            await asyncio.gather(*(Cart.ref(f"cart-{number}", timeout=60).fill() for number in numbers))
        await measure("backup", node.entities.backup(Cart, file), states)
    async with cluster(directory / "new") as node:
        await measure("restore", node.entities.restore(Cart, file), states)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--states", type=int, default=10_000)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(main(arguments.states, Path(folder)))
