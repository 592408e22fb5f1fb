"""What type checkers must see of handles; checked by mypy and by pyright, never run.

Each ``ignore`` marks a wrong use. ``tests/unit/test_typed_handles.py`` removes these comments.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from typing import Any, assert_type

from barrel_p2p import (
    ChildSpec,
    Entity,
    GenServer,
    MapChange,
    MemberChange,
    Node,
    Pid,
    Refused,
    ReplicatedMap,
    Service,
    Watch,
    batched,
    cast_method,
    method,
    offload,
    receive,
    spawn,
)


class Counter(GenServer):
    @method
    async def add(self, amount: int, *, times: int = 1) -> int:
        return amount * times


class Cart(Entity):
    kind = "cart"

    async def init(self, key: str, state: list[str] | None = None) -> None:
        self.items = state or []

    @method
    async def add(self, item: str) -> int:
        assert_type(self.node, Node)
        assert_type(self.key, str)
        await self.save(self.items)
        await self.save(None)
        await self.save(item)  # type: ignore[call-overload]
        return len(self.items)

    @method(concurrent=True)
    async def show(self) -> AsyncIterator[str]:
        for item in self.items:
            yield item


class Seat(Entity):
    kind = "seat"

    async def init(self, key: tuple[int, int], state: bool | None) -> None:
        assert_type(self.key, tuple[int, int])
        await self.save(True)


class Door(Entity):
    kind = "door"

    async def init(self, key: int, *, state: int = 0) -> None:
        await self.save(state + self.key)
        await self.save("open")  # type: ignore[arg-type]


class Untyped(Entity):
    kind = "untyped"

    async def init(self, key: Any, state: Any = None) -> None:
        self.key = key
        await self.save(self.key.anything)


class Bare(Entity):
    kind = "bare"

    async def keep(self) -> None:
        await self.save(self.key.anything)


async def right(node: Node) -> None:
    node.entities.register(Cart)
    node.entities.register(Cart, lambda: Cart(), idle_timeout=1)
    node.entities.register("counter", Counter)
    assert_type(await Counter.at("counter", node, timeout=None).add(1, times=2), int)
    assert_type(await Cart.ref("ann", node=node, timeout=30).add(item="tea"), int)
    assert_type(Seat.ref((1, 2)), Seat)
    async for item in Cart.ref("ann").show():
        assert_type(item, str)


async def wrong() -> None:
    cart, counter = Cart.ref("ann"), Counter.at("counter")
    await cart.ad("tea")  # type: ignore[attr-defined]
    await counter.show()  # type: ignore[attr-defined]
    await cart.add(5)  # type: ignore[arg-type]
    await cart.add()  # type: ignore[call-arg]
    await counter.add(1, twice=True)  # type: ignore[call-arg]
    Cart.ref(42)  # type: ignore[arg-type]
    (await cart.add("tea")).upper()  # type: ignore[attr-defined]
    cart.add("tea")  # type: ignore[unused-coroutine]
    await cart.show()  # type: ignore[misc]
    async for item in cart.show():
        print(item + 1)  # type: ignore[operator]


async def processes(node: Node) -> None:
    spawn(receive, node=node)
    assert_type(await offload(len, "tea", node=node), int)
    ChildSpec("counter", Counter, restart="transient")
    ChildSpec("counter", Counter, restart="premanent")  # type: ignore[arg-type]


class Outbox(Entity):
    kind = "outbox"

    async def init(self, key: int, state: list[str] | None = None) -> AsyncIterator[None]:
        yield
        assert_type(self.key, int)
        await self.save(state)


class SignedOutbox(Outbox):
    async def init(self, key: int, state: list[str] | None = None) -> AsyncIterator[None]:
        async with asynccontextmanager(super().init)(key, state):
            yield


def casts_and_middleware() -> None:
    node = Node("a@127.0.0.1", contact_nodes=["b@127.0.0.1"])
    node.around_calls(lambda call: nullcontext(call.method))
    node.around_calls(lambda call: call.method)  # type: ignore[arg-type, return-value]
    assert_type(Outbox.ref(1), Outbox)
    cast_method(Counter.at("counter").add, 1, times=2)
    cast_method(Counter.at("counter").add, "one")  # type: ignore[arg-type]
    cast_method(Cart.ref("ann").show)  # type: ignore[arg-type]


class Lengths(GenServer):
    @method(max_concurrency=32)
    async def length(self, text: str) -> int:
        await self._lengths([text])  # type: ignore[arg-type]
        assert_type(await self._checked(text), int)
        return assert_type(await self._lengths(text), int)

    @batched(16)
    async def _lengths(self, texts: list[str]) -> list[int]:
        return [len(text) for text in texts]

    @batched(16, wait=0.01)
    async def _checked(self, texts: list[str]) -> list[int | Refused]:
        return [len(text) or Refused("empty") for text in texts]


async def watches(node: Node, bare: ReplicatedMap) -> None:
    prices: ReplicatedMap[str, int] = node.maps.open("prices")
    prices["apple"] = "three"  # type: ignore[assignment]
    prices.watch(1)  # type: ignore[arg-type]
    assert_type(prices.get("apple"), int | None)
    assert_type(prices.get("apple", 0), int)
    assert_type(prices.watch("apple"), Watch[int | None])
    assert_type(bare["apple"], Any)
    bare.get("apple").bit_length()
    async for change in prices.watch_all():
        assert_type(change, MapChange[str, int])
    assert_type(await anext(node.registry.watch("resize")), list[Service])
    assert_type(await anext(node.groups.watch("workers")), list[Pid])
    assert_type(await anext(node.election.watch("feed")), Pid | None)
    assert_type(await anext(node.watch_members()), MemberChange)
    async with node.pubsub.listen("prices", max_mailbox=10, when_full="drop") as messages:
        assert_type(messages, AsyncIterator[Any])
