"""Pieces of code from the documentation that are no whole programs."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest

from barrel_p2p import GenServer, Refused, receive, via
from barrel_p2p.testing import LocalCluster
from harness.paths import ROOT
from harness.waiting import LIMIT, until


def recipe(page: str, function: str, **names: Any) -> Any:
    blocks = re.findall(r"^```python\n(.*?)^```", (ROOT / "docs" / page).read_text(), re.MULTILINE | re.DOTALL)
    exec(next(block for block in blocks if f"def {function}(" in block), names)
    return names[function]


class Stock(GenServer):
    async def handle_call(self, wanted: int, from_: Any) -> str:
        if wanted > 10:
            raise Refused("only 10 left")
        return "sold"


async def test_the_retry_waits_for_a_service_and_repeats_no_refusal() -> None:
    ask = recipe("reference/registry.md", "ask")
    async with LocalCluster(1) as cluster:
        (node,) = cluster.nodes
        early = asyncio.create_task(ask(node, "stock", 1))
        await asyncio.sleep(0.01)
        await Stock.start(name=via("registry", "stock"))
        assert await early == "sold"
        with pytest.raises(Refused):
            await asyncio.wait_for(ask(node, "stock", 11), LIMIT)


async def test_the_websocket_handler_forwards_until_the_browser_leaves() -> None:
    shown: list[str] = []

    class Browser:
        async def accept(self) -> None: ...

        async def send_json(self, message: str) -> None:
            shown.append(message)

        async def iter_text(self) -> AsyncIterator[str]:
            assert node.groups.members("online")
            yield "hello"
            await until(lambda: shown)

    async with LocalCluster(1) as cluster:
        (node,) = cluster.nodes
        app = SimpleNamespace(websocket=lambda _: lambda handler: handler)
        await recipe("how-to/web.md", "news", app=app, node=node, asyncio=asyncio, receive=receive)(Browser())
        assert shown == ["hello"]
        await until(lambda: not node.groups.members("online"))
