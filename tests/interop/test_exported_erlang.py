"""Erlang and Elixir call pools and entities and use topics, with the lines of the documentation."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import (
    Atom,
    ConfigError,
    Entity,
    GenServer,
    Node,
    Refused,
    RemoteError,
    method,
    processes,
    receive,
    self_pid,
    via,
)
from barrel_p2p.pubsub import exported
from barrel_p2p.testing import LocalCluster
from harness.erlang.beside_erlang import PY, python_node
from harness.erlang.elixir import Elixir
from harness.erlang.nodes import Epmd, Erlang
from harness.paths import ROOT
from harness.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.newest_erlang]

PAGE = (ROOT / "docs" / "how-to" / "erlang-cluster.md").read_text()


class Cart(Entity):
    kind = "cart"

    async def init(self, key: str, state: list[str] | None = None) -> None:
        self.items = state or []

    @method
    async def add(self, item: str) -> int:
        self.items.append(item)
        await self.save(self.items)
        return len(self.items)

    @method
    async def show(self) -> tuple[str, list[str]]:
        return self.key, self.items

    @method
    async def hang(self) -> None:
        await asyncio.Event().wait()


class Prices(GenServer):
    @method
    async def quote(self, item: str) -> int:
        return {"tea": 4}[item]


def documented(language: str) -> list[str]:
    """The lines that call a pool and an entity, subscribe and publish."""
    blocks = re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL)
    return next(block for block in blocks if "barrel_p2p_entity" in block).splitlines()


@pytest.mark.parametrize("language", ["erlang", "elixir"])
async def test_the_documented_lines_work_once_the_node_allows_them(epmd: Epmd, tmp_path: Path, language: str) -> None:
    quote, add, subscribe, publish = documented(language)
    with (Elixir if language == "elixir" else Erlang)(epmd, "erl") as other:
        run = other.run if isinstance(other, Elixir) else other.ask
        async with python_node(epmd, tmp_path) as node:
            node.entities.register(Cart)
            node.pubsub.subscribe("orders")
            await Prices.start(name=via("pool", "prices"))
            assert re.match(r"\{error,<<.*call node.pools.export\('prices'\)", await run(quote))
            assert re.match(r"\{error,<<.*call node.entities.export\('cart'\)", await run(add))
            assert "node.pubsub.export('prices', subscribe=True)" in await run(subscribe)
            assert "node.pubsub.export('orders', publish=True)" in await run(publish)
            assert node.entities.running("cart") == []

            node.pools.export("prices")
            assert await run(quote) == "4"
            node.entities.export(Cart)
            node.pubsub.export("prices", subscribe=True)
            node.pubsub.export("orders", publish=True)
            assert await run(add) == "1"
            assert await Cart.ref("ann", timeout=30).show() == ("ann", ["tea"])
            assert await run(publish) == "ok"
            assert await receive(timeout=30) == ("order", 42)
            assert (await run(subscribe)).startswith("{ok,<")
            for price in range(3000):  # more than a relay holds
                await node.pubsub.publish("prices", price)
        prices = "[receive P -> P after 30000 -> exit(lost) end || _ <- lists:seq(1, 3000)]"
        assert await other.ask(f"{prices} =:= lists:seq(0, 2999).") == "true"


async def test_a_subscription_ends_with_either_side(node: Node, erlang: Erlang) -> None:
    node.pubsub.export("room:*", subscribe=True)
    await erlang.ask(f"Use = fun(F, T, P) -> erpc:call('{PY}', barrel_p2p_pubsub, F, [T, P]) end, ok.")
    both = '{ok, R} = Use(subscribe, <<"room:1">>, self()), {ok, R} = Use(subscribe, <<"room:2">>, self())'
    await erlang.ask(f'{both}, M = monitor(process, R), Use(unsubscribe, <<"room:1">>, self()).')
    await node.pubsub.publish("room:1", 1)
    await node.pubsub.publish("room:2", 2)
    assert await erlang.ask("receive X -> X end.") == "2"
    ends = """Use(unsubscribe, <<"room:2">>, self()), receive {'DOWN', M, _, _, Why} -> Why end."""
    assert await erlang.ask(ends) == "normal"

    dies = """S = spawn(timer, sleep, [infinity]), {ok, R2} = Use(subscribe, <<"room:3">>, S),
              M2 = monitor(process, R2), exit(S, kill), receive {'DOWN', M2, _, _, Why2} -> Why2 end."""
    assert await erlang.ask(dies) == "normal"

    await erlang.ask('Use(subscribe, <<"room:4">>, self()).')
    with_relay = len(processes())
    erlang.kill()
    await until(lambda: len(processes()) < with_relay and not node.pubsub._subscribers.topics)


async def test_over_quic_a_node_serves_what_another_one_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exported, "MAX_SUBSCRIPTIONS", 2)
    async with LocalCluster(3) as cluster:
        host, door, caller = cluster.nodes
        host.entities.register(Cart, drain_timeout=0.1)
        door.entities.export("cart")
        door.pubsub.export("room:*", subscribe=True)

        async def use(module: str, function: str, *args: Any) -> Any:
            return await caller.rpc(door.name, f"barrel_p2p_{module}", function, args, timeout=60)

        async with caller.process():
            assert await use("entity", "call", b"cart", b"ann", (Atom("add"), b"tea"), Atom("infinity")) == 1
            me = self_pid()
            for topic in (b"room:1", b"room:1", b"room:2"):
                await use("pubsub", "subscribe", topic, me)
            await host.pubsub.publish("room:1", "hello")
            assert await receive(timeout=30) == "hello"

            for why, *request in [
                ("has no @method", "entity", "call", Atom("cart"), b"ann", Atom("steal"), 30_000),
                ("doesn't export the kind 'till'", "entity", "call", Atom("till"), b"ann", Atom("show")),
                ("an atom or a binary", "entity", "call", [99], b"ann", Atom("show")),
                ("milliseconds or infinity", "entity", "call", Atom("cart"), b"ann", Atom("show"), -1),
                ("publish=True", "pubsub", "publish", b"room:1", 1),
                ("subscribe=True", "pubsub", "subscribe", b"rooms", me),
                ("a topic is a binary", "pubsub", "subscribe", [114], me),
                ("a topic is a binary", "pubsub", "subscribe", b"room:" * 300, me),
                ("a subscriber is a pid", "pubsub", "subscribe", b"room:1", Atom("me")),
                ("has 2 subscriptions", "pubsub", "subscribe", b"room:3", me),
            ]:
                with pytest.raises(Refused, match=why):
                    await use(*request)
            await use("pubsub", "unsubscribe", b"room:2", me)
            await use("pubsub", "subscribe", b"room:3", me)
            with pytest.raises(RemoteError, match="timeout"):
                await use("entity", "call", Atom("cart"), b"ann", Atom("hang"), 50)

        with pytest.raises(ConfigError, match="publish=True"):
            door.pubsub.export("room:*")
        with pytest.raises(ConfigError, match="only at its end"):
            door.pubsub.export("room:*:chat", publish=True)
        with pytest.raises(ConfigError, match="the kind of an entity"):
            door.entities.export("*")
