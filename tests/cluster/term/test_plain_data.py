"""Dataclasses and enums that no program registered, between OS processes."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import Atom, GenServer, call
from harness.cluster import COOKIE, Cluster

pytestmark = pytest.mark.slow

SHOP = """
import enum, json, sys
from dataclasses import dataclass, field
import barrel_p2p

class Colour(enum.Enum):
    RED = 1

@dataclass(frozen=True)
class Order:
    item: str
    colour: Colour = Colour.RED
    parts: list["Order"] = field(default_factory=list)

class Till(barrel_p2p.GenServer):
    async def handle_call(self, request, from_):
        match request:
            case Order(item=str(item), colour=Colour.RED):
                return [item, request]

async def main(node):
    await Till.start_link(name="till")
    print("ready", flush=True)
    await barrel_p2p.receive()

if __name__ == "__main__":
    barrel_p2p.run(main, "shop@127.0.0.1", **json.loads(sys.argv[1]))
"""
CUSTOMER = """
import json, sys
import barrel_p2p, shop

async def main(node):
    order = shop.Order("tea", parts=[shop.Order("cup")])
    for door in ("till@shop", "gate@gate"):
        name, _, host = door.partition("@")
        assert await barrel_p2p.call((name, host + "@127.0.0.1"), order) == ["tea", order], door

barrel_p2p.run(main, "customer@127.0.0.1", **json.loads(sys.argv[1]))
"""


class Gate(GenServer):
    """Passes on values whose class it doesn't know."""

    async def handle_call(self, request: Any, from_: Any) -> Any:
        assert request[Atom("__struct__")] == "shop:Order" and request["item"] == "tea"
        return await call(("till", "shop@127.0.0.1"), request)


async def test_programs_exchange_their_classes(cluster: Cluster, tmp_path: Path) -> None:
    """The shop is a script, so its classes belong to ``__main__``. The customer imports them, and the gate doesn't."""

    async def start(program: str) -> Any:
        options = json.dumps({"cookie": COOKIE, "discovery_dir": str(tmp_path / "discovery"), "data_dir": program})
        return await asyncio.create_subprocess_exec(
            sys.executable, f"{program}.py", options, cwd=tmp_path, stdout=asyncio.subprocess.PIPE
        )

    await Gate.start(node=await cluster.node("gate"), name="gate")
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "customer.py").write_text(CUSTOMER)
    shop = await start("shop")
    try:
        assert (await shop.stdout.readline()).strip() == b"ready"
        customer = await start("customer")
        assert await customer.wait() == 0
    finally:
        shop.terminate()
        await shop.communicate()
