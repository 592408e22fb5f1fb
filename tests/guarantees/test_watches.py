"""Watches and listeners keep the rules of ``watches.md``. ``simulation/node/test_watch_stories.py`` adds faults."""

import asyncio
import gc
import random
import tracemalloc
from collections.abc import AsyncIterator
from contextvars import Context
from dataclasses import dataclass

import pytest

from barrel_p2p import (
    Exit,
    GenServer,
    MapChange,
    MapClosed,
    MemberChange,
    ReceiveConflict,
    Service,
    method,
    processes,
    receive,
    self_pid,
    send,
    spawn,
    spawn_monitor,
)
from guarantees.promises import promise
from harness.costs import work_of
from harness.samples import seeds
from harness.stories import story


@dataclass
class Config:
    models: list[str]


def on_a_node(function):
    """Run ``async def function(node, ...)`` on a simulated node."""

    async def test(world, **arguments):
        host = await world.start("alice")
        await host.run(function, host.node, **arguments)

    test.__wrapped__ = function
    return story(test)


async def news(items):
    """Read until nothing comes for a simulated second."""
    found = []
    while True:
        try:
            found.append(await asyncio.wait_for(anext(items), 1))
        except TimeoutError:
            return found


async def collect(items):
    return [item async for item in items]


def plain_task(coroutine):
    return asyncio.create_task(coroutine, context=Context())


def all_watches(node):
    settings = node.maps.open("settings")
    tables = (settings, node.registry, node.groups, node.election)
    return [*(table.watch("x") for table in tables), settings.watch_all(), node.watch_members()]


# --- watches ----------------------------------------------------------------------------------------------------------


@promise("watches", "present-first", "any-task")
@on_a_node
async def test_each_watch_gives_the_present_and_then_its_changes(node):
    watches = all_watches(node)
    first = [await plain_task(news(watch)) for watch in watches]
    assert first == [[None], [[]], [[]], [None], [], [MemberChange(node.name, "joined")]]
    readers = [plain_task(news(watch)) for watch in watches]
    await asyncio.sleep(0.1)
    me = self_pid()
    node.maps.open("settings")["x"] = 1
    node.registry.register("x")
    node.groups.join("x")
    node.groups.join("x", scope="other")
    node.election.lead("x")
    service = Service("x", me, node.name, {})
    assert await asyncio.gather(*readers) == [[1], [[service]], [[me]], [me], [MapChange("x", 1, False)], []]


@promise("watches", "latest")
@on_a_node
async def test_a_change_that_is_undone_gives_no_item(node):
    watches = all_watches(node)
    for watch in watches:
        await news(watch)
    settings = node.maps.open("settings")
    settings["x"] = 1
    del settings["x"]
    node.registry.register("x")
    node.registry.unregister("x")
    node.groups.join("x")
    node.groups.leave("x")
    node.election.lead("x")
    node.election.resign("x")
    assert [await news(watch) for watch in watches] == [[]] * 6


@on_a_node
async def test_a_reader_may_change_its_items(node):
    settings = node.maps.open("settings")
    settings["x"] = Config(["v1"])
    node.registry.register("x", meta={"models": ["v1"]})
    node.groups.join("x")
    key, services, group, _, changes, _ = all_watches(node)
    (await anext(key)).models.clear()
    (await anext(changes)).value.models.clear()
    (await anext(services))[0].meta["models"].clear()
    (await anext(group)).clear()
    assert settings["x"].models == node.registry.lookup("x")[0].meta["models"] == ["v1"]
    assert await news(services) == await news(group) == []


@promise("watches", "equals-read", "latest")
@pytest.mark.parametrize("seed", seeds(3, for_release=200))
@on_a_node
async def test_the_changes_of_a_map_add_up_to_the_map(node, seed):
    rng = random.Random(seed)
    flags = node.maps.open("flags")
    keys = ["a", b"a", "b", 1, 2, (1, "c")]
    last_values = {}

    def apply(change):
        if change.removed:
            assert change.value == last_values["a" if change.key == b"a" else change.key]
            del picture[change.key]
        else:
            assert change.value == flags[change.key]
            picture[change.key] = change.value

    for _ in range(10):
        watch, picture = flags.watch_all(), {}
        for value in range(30):
            key = rng.choice(keys)
            if rng.random() < 0.4:
                flags.discard(key)
            else:
                flags[key] = last_values["a" if key == b"a" else key] = value
            if flags != picture and rng.random() < 0.4:
                apply(await anext(watch))
        for change in await news(watch):
            apply(change)
        assert flags == picture


@promise("watches", "unknown")
@story
async def test_a_key_is_missing_only_once_the_map_has_caught_up(world):
    alice = await world.start("alice", lambda node: node.maps.open("settings").update(model="v1"))
    alice.unplug()
    bob = await world.start("bob", contact_nodes=[alice.name])
    settings = await bob.run(bob.node.maps.open, "settings")
    model, other = [await bob.run(settings.watch, key) for key in ("model", "other")]
    readers = [bob.run(anext, model), bob.run(anext, other)]
    await asyncio.sleep(3)
    assert not any(reader.done() for reader in readers)
    alice.plug_in()
    assert [await reader for reader in readers] == ["v1", None]


@story
async def test_a_map_that_was_alone_catches_up_again_after_a_join(world):
    alice = await world.start("alice", lambda node: node.maps.open("settings").update(model="v1"))
    bob = await world.start("bob")

    async def first_item():
        settings = bob.node.maps.open("settings")
        await settings.synced()
        await bob.node.join(alice.name)
        return await anext(settings.watch("model"))

    assert await bob.run(first_item) == "v1"


@promise("watches", "ends")
@on_a_node
async def test_loops_end_with_their_map_or_their_node(node):
    settings = node.maps.open("settings")
    readers = [plain_task(collect(watch)) for watch in all_watches(node)]
    await asyncio.sleep(1)
    node.maps.close("settings")
    await asyncio.sleep(1)
    assert [reader.done() for reader in readers] == [True, False, False, False, True, False]
    with pytest.raises(MapClosed):
        settings.watch("x")
    await node.stop()
    assert [len(await reader) for reader in readers] == [1, 1, 1, 1, 0, 1]
    assert [await collect(watch) for watch in all_watches(node)] == [[]] * 6


@story
async def test_a_member_joins_leaves_fails_and_restarts(world):
    observer, other = await world.cluster(2)
    watch = await observer.run(observer.node.watch_members)

    async def statuses(after_s):
        await asyncio.sleep(after_s)
        return [change.status for change in await observer.run(news, watch)]

    await world.client(contact_nodes=[observer.name])
    assert await statuses(1) == ["joined", "joined"]
    for _ in range(2):
        other.kill()
        await other.restart()
        await asyncio.sleep(2)
    assert await statuses(0) == ["failed", "joined"]
    await other.restart()
    assert await statuses(2) == ["left", "joined"]
    other.kill()
    assert await statuses(12) == ["failed"]


@pytest.mark.slow
async def test_a_waiting_task_that_nobody_holds_is_not_collected(cluster):
    node = await cluster.node("alice")
    found = asyncio.Queue()

    async def follow():
        async for members in node.groups.watch("x"):
            found.put_nowait(members)

    plain_task(follow())
    assert await found.get() == []
    gc.collect()
    node.groups.join("x")
    assert await found.get() == [self_pid()]


@pytest.mark.slow
@on_a_node
async def test_dropped_watches_and_unread_writes_take_no_memory(node):
    settings = node.maps.open("settings")
    unread = all_watches(node)
    tracemalloc.start()
    try:
        for number in range(300):
            all_watches(node)
            settings.watch(number)
            settings[number] = settings["x"] = number
            del settings[number]
        await asyncio.sleep(1)
        gc.collect()  # empties Python's free lists
        kept = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*barrel_p2p*watch*")])
    finally:
        tracemalloc.stop()
    assert sum(trace.size for trace in kept.traces) < 5000
    assert await news(unread[0]) == [299]


@on_a_node
async def test_watches_of_other_keys_cost_a_writer_nothing(node):
    settings = node.maps.open("settings")
    watches, calls = [], []

    def write():
        settings["x"] = 1
        node.registry.register("x")
        node.registry.unregister("x")

    for count in (1, 1, 500):
        watches += [table.watch(number) for table in (settings, node.registry) for number in range(count)]
        await asyncio.sleep(1)
        calls.append(work_of(write).calls)
    assert calls[2] < calls[1] + 50


@on_a_node
async def test_the_reader_of_a_large_map_lets_other_tasks_run(node):
    numbers = node.maps.open("numbers")
    numbers.update(dict.fromkeys(range(500)))
    assert work_of(numbers.watch_all).calls < 100
    other = plain_task(asyncio.sleep(0))
    async for change in numbers.watch_all():
        if change.key == 499:
            break
    assert other.done()


class Relay(GenServer):
    async def init(self, node):
        self.node = node

    @method
    async def changes(self) -> AsyncIterator[MapChange[str, Config]]:
        async for change in self.node.maps.open("settings").watch_all():
            yield change

    @method
    async def members(self) -> AsyncIterator[MemberChange]:
        async for change in self.node.watch_members():
            yield change

    @method
    async def services(self) -> AsyncIterator[list[Service]]:
        async for services in self.node.registry.watch("relay"):
            yield services


async def test_a_streamed_method_passes_a_watch_on(cluster):
    alice, bob = await cluster.neighbours("alice", "bob")
    pid = await Relay.start(alice, node=alice)
    alice.registry.register("relay", pid, {"zone": "a"})
    alice.maps.open("settings")["x"] = Config(["v1"])
    relay = Relay.at(pid, bob, timeout=None)
    assert await anext(relay.changes()) == MapChange("x", Config(["v1"]), False)
    assert await anext(relay.members()) == MemberChange(alice.name, "joined")
    assert await anext(relay.services()) == alice.registry.lookup("relay")


# --- listeners --------------------------------------------------------------------------------------------------------

SOURCES = {
    "pubsub": lambda node: node.pubsub,
    "gossip": lambda node: node.gossip,
    "phoenix": lambda node: node.pubsub.phoenix("Shop.PubSub"),
}
each_source = pytest.mark.parametrize("source_of", SOURCES.values(), ids=SOURCES)


@each_source
@on_a_node
async def test_each_block_has_its_own_queue(node, source_of):
    source = source_of(node)
    before = processes()
    source.broadcast("a", "too early")
    async with source.listen("a") as one, source.listen("a") as two, source.listen("b") as other:
        assert await news(one) == []
        source.broadcast("a", None)
        source.broadcast("b", Config(["v1"]))
        send(self_pid(), "mine")
        assert [await news(items) for items in (one, two, other)] == [[None], [None], [Config(["v1"])]]
        assert await receive() == "mine"
        reader = plain_task(collect(one))
        await asyncio.sleep(1)
        with pytest.raises(ReceiveConflict):
            await anext(one)
    assert await reader == []
    assert processes() == before


@each_source
@on_a_node
async def test_a_listener_gets_its_queue_and_ends_when_the_node_stops(node, source_of):
    source = source_of(node)
    async with source.listen("a") as slow, source.listen("a") as quick:
        reader = plain_task(collect(quick))
        source.broadcast("a", 1)
        await node.stop()
        assert await collect(slow) == await reader == [1]


@each_source
@on_a_node
async def test_a_full_listener_drops_or_ends_its_block(node, source_of):
    source = source_of(node)
    async with source.listen("a", max_mailbox=2, when_full="drop") as dropping:
        with pytest.raises(Exit, match="mailbox_full"):
            async with source.listen("a", max_mailbox=2, when_full="exit"):
                for number in range(3):
                    source.broadcast("a", number)
                await asyncio.Event().wait()
        assert await news(dropping) == [0, 1]


@on_a_node
async def test_a_quick_listener_gets_a_burst_past_its_bound(node):
    async def read(messages):
        return [await anext(messages) for _ in range(1500)]

    async with node.pubsub.listen("a", max_mailbox=2, when_full="drop") as messages:
        reader = plain_task(read(messages))
        await asyncio.sleep(1)
        for number in range(1500):
            node.pubsub.broadcast("a", number)
        assert await reader == list(range(1500))


@on_a_node
async def test_a_full_listener_slows_other_processes_but_not_its_own(node):
    async def publish():
        for number in range(10):
            await node.pubsub.publish("a", number)

    async with node.pubsub.listen("a", max_mailbox=2) as messages:
        await publish()
        assert await news(messages) == list(range(10))
        spawn_monitor(publish)
        with pytest.raises(TimeoutError):
            await receive(timeout=1)
        assert await news(messages) == list(range(10))
        publisher = spawn(publish)
        await asyncio.sleep(1)
    await asyncio.sleep(1)
    assert publisher not in processes()


@story
async def test_a_full_listener_slows_the_publisher_of_another_node(world):
    alice, bob = await world.cluster(2)

    async def publish():
        for number in range(200):
            await alice.node.pubsub.publish("a", (number, bytes(100_000)))

    async def listen():
        async with bob.node.pubsub.listen("a", max_mailbox=2) as messages:
            await asyncio.sleep(5)
            return [number for number, _ in await news(messages)]

    reader = bob.run(listen)
    await asyncio.sleep(1)
    publisher = alice.run(publish)
    await asyncio.sleep(3)
    assert not publisher.done()
    assert await reader == list(range(200))
