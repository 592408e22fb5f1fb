"""Each public method of a node works in another thread, or refuses before it changes anything."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections import defaultdict, namedtuple
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, StrEnum
from typing import Any

import pytest

from barrel_p2p import (
    NOREPLY,
    Applied,
    Entity,
    GenServer,
    Node,
    NotInProcess,
    Stream,
    call,
    cast,
    entity,
    receive,
    receive_response,
    self_pid,
    send,
    send_after,
    send_request,
    sendable,
    via,
    wait_response,
)
from harness.cluster import Cluster
from harness.internals import service_behind
from harness.waiting import until

BOB = "bob@127.0.0.1"

#: The methods that work in any thread, and their arguments. All others must refuse, so a new one is tested at once.
WORK: dict[str, dict[str, tuple[Any, ...]]] = {
    "Node": {
        **dict.fromkeys(["active_view", "lifespan", "members", "nodes", "passive_view", "statistics"], ()),
        **dict.fromkeys(["path_stats", "peer_info"], (BOB,)),
        "export": (len,),
    },
    "Registry": {"list": (), "lookup": ("desk",), "lookup_local": ("desk",)},
    "Groups": {"local_members": ("team",), "members": ("team",), "which": ()},
    "PubSub": {"broadcast": ("news", 1), "phoenix": ("Shop",)},
    "PhoenixPubSub": {"broadcast": ("news", 1), "push": ("news", "event", {})},
    "Global": {"nodes": (), "registered_names": (), "whereis_name": ("desk",)},
    "Maps": {"names": (), "open": ("prices",)},
    "ReplicatedMap": {"get": ("key",), "items": (), "keys": (), "statistics": (), "values": ()},
    "Placement": {
        **dict.fromkeys(["is_owner", "owner", "partition", "place"], (1,)),
        "members": (),
        "owners": (1, 2),
    },
    "Election": dict.fromkeys(["fence", "is_leader", "leader"], ("boss",)),
    "Entities": {"export": ("cart",), "owner": ("cart", "ann"), "running": ("cart",)},
    "Streams": {"list_acceptors": (), "statistics": ()},
    "NodeKeys": {"pin": ("eve@127.0.0.1", bytes(32)), "unpin": ("eve@127.0.0.1",)},
    "Request": {"done": ()},
}
#: The others get no arguments, because they must refuse before they look at any. These look first.
FIRST: dict[str, tuple[Any, ...]] = {
    "__setitem__": ("key", 2),
    "pop": ("key",),
    "setdefault": ("other", 1),
    "publish": ("news", 1),
    "listen": ("news",),
    "watch": ("desk",),
}
SPECIAL = ("__setitem__", "__delitem__", "__aiter__", "__aexit__")


class Silent(GenServer):
    async def init(self, servers: list[GenServer]) -> None:
        servers.append(self)

    async def handle_call(self, request: Any, from_: Any) -> Any:
        return NOREPLY


class Nothing:
    def snapshot(self, wall_ms: int, *, python: bool) -> list[Any]:
        return []

    def tidy(self, wall_ms: int) -> Applied:
        return Applied()

    def comparable(self) -> None:
        return None


async def keep_open(stream: Stream) -> None:
    await receive()


def finish(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a function. What is async about its result runs on an event loop of this thread."""

    async def wait() -> Any:
        if inspect.isasyncgen(result):
            return await anext(result)
        return await (result if inspect.isawaitable(result) else result.__aenter__())

    result = function(*arguments)
    is_async = inspect.isawaitable(result) or inspect.isasyncgen(result) or hasattr(result, "__aenter__")
    return asyncio.run(wait()) if is_async else result


@pytest.mark.slow
async def test_each_public_method_works_in_a_thread_or_refuses(cluster: Cluster) -> None:
    bob, node = await cluster.neighbours("bob", "alice")
    bob.streams.register_acceptor("tag", keep_open)
    silent = await Silent.start(servers := [])
    request, prices = send_request(silent, 1), node.maps.open("prices")
    prices["key"] = 1
    node.registry.register("desk")
    node.groups.join("team")
    parts = [getattr(node, name) for name, each in vars(Node).items() if isinstance(each, property) and name[0] != "_"]
    things = [
        *(part for part in parts if type(part).__module__.endswith((".api", ".keys"))),
        *(node, node.streams, node.pubsub.phoenix("Shop"), prices, request, node.replicate("nothing", Nothing())),
        *(await node.streams.open("tag", BOB), send_after(600, self_pid(), "late")),
    ]
    assert WORK.keys() <= {type(thing).__name__ for thing in things}
    refusing: list[tuple[Any, ...]] = [
        (node.__aenter__,),
        (node.pubsub.phoenix, "Other"),
        (wait_response, request, 0),
        (receive_response, request, 0),
        (receive, lambda _: True),
        (servers[0].save, 1),
        (servers[0].remind_after, "name", 1),
    ]
    send(self_pid(), "waiting")
    asyncio.get_running_loop().set_debug(True)  # finds calls of the loop from another thread
    for thing in things:
        working = WORK.get(type(thing).__name__, {})
        for name, _ in inspect.getmembers(type(thing), inspect.isfunction):
            if name in working:
                await asyncio.to_thread(getattr(thing, name), *working[name])
            elif name[0] != "_" or name in SPECIAL:
                refusing.append((getattr(thing, name), *FIRST.get(name, ())))
    for function, *arguments in refusing:
        with pytest.raises(NotInProcess, match="this thread does not run the event loop of alice"):
            await asyncio.to_thread(finish, function, *arguments)
            pytest.fail(f"{function.__qualname__} ran in another thread")
    assert dict(prices) == {"key": 1} and not request.done() and await receive(timeout=0) == "waiting"

    made_elsewhere = await asyncio.to_thread(node.ping, BOB)  # as for ``run`` of a blocking client
    assert await made_elsewhere


async def test_a_read_in_a_thread_leaves_changes_to_the_event_loop(cluster: Cluster) -> None:
    node = await cluster.node("alice")
    node.registry.register("desk")
    registry, entities, groups = map(service_behind, (node.registry, node.entities, node.groups))
    registry.found.clear()
    asyncio.get_running_loop().set_debug(True)

    assert [each.pid for each in await asyncio.to_thread(node.registry.lookup, "desk")] == [self_pid()]
    assert await asyncio.to_thread(node.entities.owner, "cart", "ann") is None
    assert b"desk" not in registry.found and "cart" not in entities.table._usable
    assert await asyncio.to_thread(node.groups.members, "team", scope="new") == []
    await until(lambda: "new" in groups._scopes)


async def test_a_node_that_has_stopped_can_start_in_another_thread(cluster: Cluster) -> None:
    node = Node("alice@127.0.0.1", **cluster.options("alice"))

    async def run() -> None:
        node.streams.register_acceptor("tag", keep_open)
        async with node:
            assert node.streams.unregister_acceptor("tag")

    await run()
    await asyncio.to_thread(asyncio.run, run())
    await node.stop()


async def test_a_thread_may_ask_for_a_map_that_is_open(cluster: Cluster) -> None:
    node = await cluster.node("alice")
    node.maps.open("flags")["sale"] = True
    assert await asyncio.to_thread(lambda: node.maps.open("flags").get("sale")) is True
    with pytest.raises(NotInProcess):
        await asyncio.to_thread(node.maps.open, "closed")
    assert node.maps.names() == ["flags"]


class Size(StrEnum):
    SMALL = "small"


@sendable("Threads.Parcel")
@dataclass(unsafe_hash=True)
class Parcel:
    size: Size

    def __post_init__(self):
        self.label = self.size.name


async def test_a_message_of_a_thread_arrives_like_one_of_the_event_loop(cluster):
    arrived = asyncio.Queue()

    class Desk(GenServer):
        async def handle_cast(self, request):
            arrived.put_nowait(repr(request))

    class Box(Entity):
        async def init(self, key, state=None): ...

        handle_cast = Desk.handle_cast

    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    await alice.join(BOB)
    alice.entities.register("box", Box)
    await Desk.start(name=via("pool", "desks"), node=alice)
    parcel = Parcel(Size.SMALL)
    message = [parcel, {parcel}, {parcel: ""}, bytearray(1)]
    for to in via("pool", "desks"), await Desk.start(node=bob), entity("box", 1):
        cast(to, "wake up", node=alice)
        await arrived.get()
        cast(to, message, node=alice)
        expected = await arrived.get()
        await asyncio.to_thread(cast, to, message, node=alice)
        assert await arrived.get() == expected


class Shelf(Enum):
    TOP = 1


@dataclass(frozen=True)
class Aisle:
    number: int


Stock = namedtuple("Stock", "items")


@pytest.mark.parametrize("key", ["top", Shelf.TOP, Aisle(1), (Aisle(1), Shelf.TOP)], ids=str)
async def test_a_local_entity_gets_the_same_classes_from_a_thread_as_from_the_loop(cluster, key):
    received = asyncio.Queue()

    class Store(Entity):
        kind = "store"

        async def handle_cast(self, request):
            received.put_nowait(request)

    def cast_and_change():
        stocks = defaultdict(list, {key: Stock(["tea"])})
        cast(entity("store", 1), stocks)
        stocks[key].items.clear()

    alice = await cluster.node("alice")
    alice.entities.register(Store)
    cast_and_change()
    await asyncio.to_thread(cast_and_change)
    for _ in range(2):
        stocks = await received.get()
        assert stocks[key].items == ["tea"]
        assert stocks["missing"] == []


async def test_a_call_follows_the_casts_of_a_finished_thread(cluster: Cluster) -> None:
    casts = []

    class Job(GenServer):
        async def handle_cast(self, request: Any) -> None:
            casts.append(request)

        async def handle_call(self, request: Any, from_: Any) -> list[int]:
            return list(casts)

    node = await cluster.node("alice")
    async with node.process():
        job = await Job.start()
        for number in range(3):
            thread = threading.Thread(target=cast, args=(job, number), kwargs={"node": node})
            thread.start()
            thread.join()  # without a turn of the event loop
        assert await call(job, "casts", None) == [0, 1, 2]
