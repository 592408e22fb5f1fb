"""Entities on real nodes: one process for each key, which lives on when its node stops or dies."""

from __future__ import annotations

import asyncio
import gc
from typing import Any

import pytest

from barrel_p2p import (
    NOREPLY,
    CallError,
    CallTimeout,
    ConfigError,
    GenServer,
    Node,
    call,
    cast,
    entity,
    reply,
    self_pid,
    send,
)
from barrel_p2p.entities.hosts import discovery
from harness.cluster import Cluster, ask
from harness.internals import runtime_of, service_behind
from harness.member import Lines
from harness.names import NAMES, STATES, many, nth
from harness.waiting import until

KIND = "lines"
KEYS = sorted(many(24), key=repr)


@pytest.fixture(autouse=True)
def quick_discovery(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nodes in one OS process know each other at once."""
    monkeypatch.setattr(discovery, "SETTLE_S", 0.01)


async def add(key: Any, line: Any, node: Node, **options: Any) -> Any:
    return await call(entity(KIND, key), ("add", line), node=node, **options)


def running(*nodes: Node) -> list[Any]:
    return sorted((key for node in nodes for key in node.entities.running(KIND)), key=repr)


async def hosts(cluster: Cluster, *names: str, **options: Any) -> list[Node]:
    nodes = await cluster.neighbours(*names)
    for node in nodes:
        node.entities.register(KIND, Lines, **options)
    return nodes


@pytest.mark.slow
@pytest.mark.usefixtures("carrier")
async def test_entities_move_with_their_state_when_nodes_come_and_go(cluster: Cluster) -> None:
    alice, bob, guest = await cluster.neighbours("alice", "bob", "guest")
    for node in (alice, bob):
        node.entities.register(KIND, Lines)
    for number, key in enumerate(KEYS):
        assert await add(key, nth(number, STATES), (alice, bob, guest)[number % 3]) == 1
    await until(lambda: running(alice, bob) == KEYS)
    await until(lambda: all(alice.entities.owner(KIND, key) == guest.entities.owner(KIND, key) for key in KEYS))

    before = set(alice.entities.running(KIND))
    carol = await cluster.node("carol")
    await carol.join(bob.name)
    carol.entities.register(KIND, Lines)
    assert [await add(key, "second", carol) for key in KEYS] == [2] * len(KEYS)
    await until(lambda: carol.entities.running(KIND))
    assert set(alice.entities.running(KIND)) < before

    adding = [asyncio.create_task(add(key, "third", guest)) for key in KEYS]
    await bob.stop()
    assert await asyncio.gather(*adding) == [3] * len(KEYS)
    assert [await add(key, "fourth", guest) for key in KEYS] == [4] * len(KEYS)
    await until(lambda: running(alice, carol) == KEYS)
    for number, key in enumerate(KEYS):
        lines = await call(entity(KIND, key), "lines", node=guest)
        assert lines == [nth(number, STATES), "second", "third", "fourth"]


@pytest.mark.slow
async def test_casts_keep_their_order_while_the_entity_moves(cluster: Cluster) -> None:
    alice, bob, guest = await cluster.neighbours("alice", "bob", "guest")
    alice.entities.register(KIND, Lines)
    sent = 0

    async def talk() -> None:
        nonlocal sent
        while True:
            for key in KEYS[:4]:
                cast(entity(KIND, key), str(sent), node=guest)
            sent += 1
            await asyncio.sleep(0)

    talking = asyncio.create_task(talk())
    await until(lambda: len(alice.entities.running(KIND)) == 4)
    bob.entities.register(KIND, Lines)
    await until(lambda: bob.entities.running(KIND))
    await alice.stop()
    await until(lambda: len(bob.entities.running(KIND)) == 4)
    talking.cancel()
    for key in KEYS[:4]:
        assert await call(entity(KIND, key), "lines", node=guest) == [str(number) for number in range(sent)]


@pytest.mark.smoke("entities", "kill")
@pytest.mark.usefixtures("closed_ports")
async def test_what_was_saved_survives_kill_9_and_a_key_that_always_runs_is_back(cluster: Cluster) -> None:
    (alice,) = await hosts(cluster, "alice", always=("main",))
    bob = await cluster.member("bob", lease_ms=1000)
    await ask(alice, bob.name, "host_lines", alice.name, ["main"])
    await until(lambda: alice.entities.owner(KIND, KEYS[0]) is not None)
    await until(lambda: any(alice.entities.owner(KIND, key) == bob.name for key in KEYS))
    for number, key in enumerate(KEYS):
        assert await call(entity(KIND, key), ("save", nth(number, STATES)), node=alice) == 1
    assert set(alice.entities.running(KIND)) < {*KEYS, "main"}
    bob.kill_now()
    await until(lambda: bob.name not in alice.nodes())  # a call that is under way has an unknown fate
    assert [await add(key, "second", alice, timeout=20) for key in KEYS] == [2] * len(KEYS)
    for number, key in enumerate(KEYS):
        assert await call(entity(KIND, key), "lines", node=alice) == [nth(number, STATES), "second"]
    await until(lambda: "main" in alice.entities.running(KIND))


def what_remains(node: Node) -> int:
    """How many entries the tables of a node have for its entities."""
    service = service_behind(node.entities)
    host, routes = service.hosts[KIND].machine, service._router._routes
    driver = service.hosts[KIND]
    tables = [
        host._processes,
        host._wanted,
        host._gone,
        driver._starting,
        driver._fetches,
        driver.states.embedded.driver.rounds,
        runtime_of(node).successors,
    ]
    return sum(map(len, [*tables, routes.pids, routes._searches, service._router._waiting]))


async def test_an_idle_process_ends_and_its_state_is_there_for_the_next_one(cluster: Cluster) -> None:
    (alice,) = await hosts(cluster, "alice", idle_timeout=0.05)
    assert await add(NAMES["pair"], "first", alice) == 1
    await until(lambda: not alice.entities.running(KIND))
    await until(lambda: what_remains(alice) == 0)
    assert await add(NAMES["pair"], "second", alice) == 2
    await call(entity(KIND, NAMES["pair"]), "forget", node=alice)
    await until(lambda: not alice.entities.running(KIND))
    cast(entity(KIND, NAMES["pair"]), "anew", node=alice)
    assert await call(entity(KIND, NAMES["pair"]), "lines", node=alice) == ["anew"]


class Awkward(GenServer):
    """Fails in every way that a server can."""

    async def init(self, key: str) -> None:
        if key == "bad":
            raise ValueError("this key is bad")
        self.waiting: list[Any] = []

    async def handle_call(self, request: Any, from_: Any) -> Any:
        match request:
            case "crash":
                await asyncio.sleep(0.05)
                raise RuntimeError("a crash on request")
            case "later":
                self.waiting.append(from_)
                return NOREPLY
            case "save nonsense":
                await self.save(object())
        return request

    async def handle_info(self, message: Any) -> None:
        for from_ in self.waiting:
            reply(from_, message)


async def test_only_the_call_that_crashes_an_entity_fails(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    alice.entities.register("awkward", Awkward)
    there = entity("awkward", 7)
    for node in (alice, bob):
        assert await call(there, "one", node=node) == "one"
        calls = [asyncio.create_task(call(there, request, node=node)) for request in ("crash", "two", "three")]
        with pytest.raises(CallError, match="a crash on request"):
            await calls[0]
        assert await asyncio.gather(*calls[1:]) == ["two", "three"]
        with pytest.raises(CallError, match="this key is bad"):
            await call(entity("awkward", "bad"), "one", node=node)
        with pytest.raises(CallError):
            await call(there, "save nonsense", node=node)
        late = asyncio.create_task(call(there, "later", node=node))
        await until(lambda: alice.entities.running("awkward"))
        assert await call(there, "four", node=node) == "four"
        send(there, "at last")
        assert await late == "at last"


async def test_a_call_that_reaches_nobody_says_so(alice: Node) -> None:
    with pytest.raises(CallTimeout, match="was not sent: no living node hosts 'lines'"):
        await add(NAMES["pair"], "first", alice, timeout=0.05)
    alice.entities.register(KIND, Lines, quorum=2)
    with pytest.raises(CallTimeout, match="its quorum"):
        await add(NAMES["pair"], "first", alice, timeout=0.05)
    for arguments, problem in (
        ((KIND, Lines), "already"),
        (("a b", Lines), "the kind of an entity"),
        (("other", 7), "GenServer"),
    ):
        with pytest.raises(ConfigError, match=problem):
            alice.entities.register(*arguments)  # type: ignore[arg-type]
    for name, value in (("copies", 0), ("quorum", "two"), ("idle_timeout", 0), ("always", "main")):
        with pytest.raises(ConfigError, match=name):
            alice.entities.register("other", Lines, **{name: value})  # type: ignore[arg-type]
    server = await Awkward.start("7")
    with pytest.raises(CallError, match="no entity"):
        await call(server, "save nonsense")
    assert self_pid().node == alice.name


@pytest.mark.slow
async def test_entities_with_a_quorum_begin_when_enough_hosts_are_there(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    nodes = [await cluster.node(name, lease_ms=1000) for name in ("alice", "bob", "carol")]
    for node in nodes[1:]:
        await node.join(nodes[0].name)
    for node in nodes[:2]:
        node.entities.register(KIND, Lines, quorum=2)
    assert await add(NAMES["pair"], "first", nodes[2], timeout=20) == 1
    await nodes[1].stop()
    await until(lambda: not nodes[0].entities.running(KIND))
    with pytest.raises(CallError):
        await add(NAMES["pair"], "second", nodes[2], timeout=0.1)
    assert "with quorum=" not in caplog.text
    nodes[2].entities.register(KIND, Lines)
    await until(lambda: "with quorum=2, and this node with quorum=None" in caplog.text)


@pytest.mark.slow
async def test_a_live_entity_gives_the_collector_less_than_twice_the_objects_of_a_server(cluster):
    class Plain(GenServer):
        pass

    class Cart(GenServer):
        async def init(self, key, state=None):
            pass

        async def handle_call(self, item, from_):
            await self.save([item])

    async def objects_of(start):
        gc.collect()
        before = len(gc.get_objects())
        for key in range(500):  # A burst of calls would queue, and its throttle keeps some of them for a while.
            await start(key)
        await asyncio.sleep(0)
        gc.collect()
        return len(gc.get_objects()) - before

    node = await cluster.node("shop")
    node.entities.register("cart", Cart)
    await call(entity("cart", -1), "tea", 60)
    # Servers come first. What the calls leave for a moment would be freed during their count, and lower it.
    servers = await objects_of(lambda _: Plain.start())
    entities = await objects_of(lambda key: call(entity("cart", key), "tea", 60))
    assert entities < 2 * servers
