"""Watches and listeners keep the rules of ``watches.md``. ``simulation/node/test_watch_stories.py`` adds faults."""

import asyncio
import gc
import random
import time
import tracemalloc
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from contextvars import Context
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone

import pytest

from barrel_p2p import (
    CallError,
    Exit,
    GenServer,
    MapChange,
    MapClosed,
    MemberChange,
    NoProc,
    ReceiveConflict,
    Service,
    exit,
    is_alive,
    method,
    processes,
    receive,
    self_pid,
    send,
    spawn,
    spawn_monitor,
    via,
)
from barrel_p2p.process.process import SLICE_S
from guarantees.promises import promise
from harness.costs import work_of, work_of_async
from harness.samples import seeds
from harness.stories import story


@dataclass(frozen=True)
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
    node.election.lead("x", quorum=None)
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
    node.election.lead("x", quorum=None)
    node.election.resign("x")
    assert [await news(watch) for watch in watches] == [[]] * 6


@on_a_node
async def test_no_reader_changes_the_state_through_its_items(node):
    settings = node.maps.open("settings")
    settings["x"] = Config(["v1"])
    node.registry.register("x", meta={"models": ["v1"]})
    node.groups.join("x")
    key, services, group, _, changes, _ = all_watches(node)
    for config in await anext(key), (await anext(changes)).value:
        with pytest.raises(TypeError, match="read-only"):
            config.models.clear()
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
    watches = [table.watch("x") for table in (node.registry, node.groups, node.election)]
    assert [await collect(watch) for watch in (*watches, node.watch_members())] == [[]] * 4


@pytest.mark.slow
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


@promise("watches", "time-slice")
@pytest.mark.slow
async def test_all_readers_share_one_time_slice_in_each_turn_and_take_turns(cluster):
    node = await cluster.node("alice")
    numbers = node.maps.open("numbers")
    numbers.update(dict.fromkeys(range(3)))
    log = []

    async def read(name):
        async for change in numbers.watch_all():
            time.sleep(SLICE_S)  # noqa: ASYNC251
            log.append(name)
            if change.key == 2:
                return

    readers = asyncio.gather(*map(read, "abc"))
    while not readers.done():
        before = len(log)
        await asyncio.sleep(0)
        assert len(log) <= before + 1
    assert set(log[:4]) == set("abc"), "a reader waits for the whole backlog of another"


@on_a_node
async def test_the_watches_of_a_group_list_its_members_once(node):
    for _ in range(100):
        node.groups.join("room", await GenServer.start())
    node.groups.join("room", node.groups.members("room")[0])  # With a repeated member, listing takes countable calls.
    watches = [node.groups.watch("room") for _ in range(100)]
    first = await work_of_async(anext(watches[0]))
    second = await work_of_async(anext(watches[1]))
    assert second.calls < 100 < first.calls
    node.groups.join("room")
    assert [await anext(watch) for watch in watches] == [node.groups.members("room")] * 100


@on_a_node
async def test_aclose_ends_a_watch_and_a_read_that_waits(node):
    others = all_watches(node)
    for watch in all_watches(node):
        async with aclosing(watch):
            reader = plain_task(collect(watch))
            await asyncio.sleep(1)
        assert len(await reader) <= 1
        await watch.aclose()
        assert await collect(watch) == []
    await news(others[1])
    node.registry.register("x")
    assert len(await anext(others[1])) == 1


@dataclass
class Backend:
    weight: int = field(compare=False)


NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


@pytest.mark.slow
@promise("registry", "update")
@pytest.mark.parametrize(
    ("old", "new"),
    [(1, 2), (1, True), (1, 1.0), (Backend(1), Backend(0)), (NOON, NOON.astimezone(timezone(timedelta(hours=2))))],
    ids=repr,
)
@story
async def test_an_update_reaches_each_watch_and_lookup_without_a_gap(world, old, new):
    web, router = hosts = await world.cluster(2)
    await web.run(web.node.registry.register, "web", await web.run(GenServer.start), {"value": old})
    await asyncio.sleep(1)
    readers = [host.run(news, await host.run(host.node.registry.watch, "web")) for host in hosts]
    for _ in range(2):
        await asyncio.sleep(0.2)
        await web.run(web.node.registry.update, "web", {"value": new})
    for host, reader in zip(hosts, readers, strict=True):
        assert repr([service.meta["value"] for [service] in await reader]) == repr([old, new])
        assert repr(host.node.registry.lookup("web")[0].meta["value"]) == repr(new)
    assert repr(web.node.registry.lookup_local("web").meta["value"]) == repr(new)
    with pytest.raises(NoProc, match="offers no such service"):
        await router.run(router.node.registry.update, "web", {})


@on_a_node
async def test_a_bad_update_changes_nothing_and_a_good_one_is_a_copy(node):
    node.registry.register("web")
    meta = {"ports": [80]}
    node.registry.update("web", meta)
    meta["ports"].clear()
    for bad in ([1], {"blob": bytes(100_000)}, {"lock": asyncio.Lock()}):
        with pytest.raises(ValueError):
            node.registry.update("web", bad)
    assert node.registry.lookup("web")[0].meta == node.registry.lookup_local("web").meta == {"ports": [80]}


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


class Status(GenServer):
    async def init(self, node):
        self.node = node
        self.jobs = node.maps.open("jobs")

    @method(concurrent=True)
    async def progress(self):
        async for state in self.jobs.watch("export"):
            yield state

    @method(concurrent=True)
    async def export(self):
        await asyncio.sleep(2)
        self.jobs["export"] = "done"


@pytest.mark.slow
@promise("watches", "streamed")
@pytest.mark.parametrize("name", [None, via("pool", "status")], ids=["pid", "pool"])
@story
async def test_a_streamed_watch_lasts_while_calls_drain_and_holds_up_no_stop(world, name):
    web, worker = await world.cluster(2)
    pid = await worker.run(Status.start, worker.node, name=name)
    await asyncio.sleep(1)
    status = Status.at(name or pid, web.node, timeout=None)
    states = []

    async def read():
        with pytest.raises(CallError, match="shutdown"):
            async for state in status.progress():
                states.append(state)

    reading = web.run(read)
    await asyncio.sleep(1)
    exporting = web.run(status.export)
    await asyncio.sleep(0.5)
    began = world.now
    await worker.stop()
    await asyncio.gather(reading, exporting)
    assert states == [None, "done"]
    assert world.now - began < worker.node.options.drain_timeout_ms / 1000
    assert not [line for line in world.log if "drain_timeout_ms" in line.text]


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


@each_source
@on_a_node
async def test_aclose_ends_a_listener_and_a_read_that_waits(node, source_of):
    source = source_of(node)
    before = processes()
    async with source.listen("a") as queued, source.listen("b") as waiting:
        reader = plain_task(collect(waiting))
        source.broadcast("a", 1)
        await asyncio.sleep(1)
        for messages in (queued, waiting, queued):
            await messages.aclose()
        source.broadcast("a", 2)
        assert await reader == await collect(queued) == []
        assert processes() == before


def bounded(node):
    return node.pubsub.listen("a", max_mailbox=2, when_full="exit")


@asynccontextmanager
async def behind_a_function(node):
    async with bounded(node) as messages:
        yield messages


@asynccontextmanager
async def behind_a_stack(node):
    async with AsyncExitStack() as stack:
        yield await stack.enter_async_context(behind_a_function(node))


each_entrance = pytest.mark.parametrize("enter", [bounded, behind_a_function, behind_a_stack])


def overflow(node):
    for number in range(5):
        node.pubsub.broadcast("a", number)


async def pass_on(block):
    async with block as messages:
        yield "subscribed"
        async for message in messages:
            yield message


@promise("watches", "generator")
@each_entrance
@on_a_node
async def test_a_full_listener_in_a_generator_raises_at_its_next_read(node, enter):
    items = pass_on(enter(node))
    await anext(items)
    overflow(node)
    await asyncio.sleep(1)
    with pytest.raises(Exit, match="mailbox_full"):
        await anext(items)
    assert not asyncio.current_task().cancelling()


@on_a_node
async def test_a_full_listener_ends_the_server_whose_init_has_entered_it(node):
    class Relay(GenServer):
        async def init(self):
            async with bounded(node):
                yield

    pid = await Relay.start()
    overflow(node)
    await asyncio.sleep(1)
    assert not is_alive(pid)


@each_entrance
@on_a_node
async def test_any_other_block_is_cancelled_even_if_a_generator_calls_its_function(node, enter):
    async def never_read():
        async with enter(node) as messages, aclosing(messages):
            overflow(node)
            await asyncio.Event().wait()

    async def generator():
        yield await never_read()

    for attempt in (never_read(), anext(generator())):
        with pytest.raises(Exit, match="mailbox_full"):
            await attempt


@on_a_node
async def test_a_full_listener_in_a_generator_swallows_no_cancellation(node):
    async def slow():
        async with bounded(node):
            yield "subscribed"
            await asyncio.Event().wait()

    items = slow()
    await anext(items)
    overflow(node)
    reader = plain_task(collect(items))
    await asyncio.sleep(1)
    reader.cancel()
    await asyncio.wait([reader])
    assert reader.cancelled()


@pytest.mark.slow
@promise("watches", "task-ends")
@pytest.mark.parametrize("end", ["cancelled", "fails", "returns"])
@each_source
@on_a_node
async def test_a_listener_ends_if_the_task_that_entered_it_fails_or_is_cancelled(node, source_of, end):
    source = source_of(node)
    items = pass_on(source.listen("a"))

    async def enter():
        await anext(items)
        if end == "cancelled":
            asyncio.current_task().cancel()
            await asyncio.sleep(1)
        if end == "fails":
            raise OSError("the browser has left")

    with suppress(OSError, asyncio.CancelledError):
        await plain_task(enter())
    await asyncio.sleep(0)
    source.broadcast("a", 1)
    assert await anext(items, "ended") == (1 if end == "returns" else "ended")
    await items.aclose()


@on_a_node
async def test_a_generator_that_was_passed_on_keeps_its_listener_until_its_reader_ends(node):
    items = pass_on(node.pubsub.listen("a"))
    readers = []

    async def first_request():
        await anext(items)
        readers.append(plain_task(anext(items, "ended")))
        raise OSError("the browser has left")

    with suppress(OSError):
        await plain_task(first_request())
    await asyncio.sleep(1)
    node.pubsub.broadcast("a", 1)
    assert await readers[0] == 1
    await asyncio.sleep(1)
    assert await collect(items) == []


@on_a_node
async def test_a_listener_on_a_shared_exit_stack_outlives_the_request_that_entered_it(node):
    entered = []

    async def first_request():
        entered.append(await stack.enter_async_context(node.pubsub.listen("a")))
        raise OSError("the browser has left")

    async with AsyncExitStack() as stack:
        with suppress(OSError):
            await plain_task(first_request())
        await asyncio.sleep(1)
        node.pubsub.broadcast("a", 1)
        assert await anext(entered[0], "ended") == 1


@on_a_node
async def test_a_listener_in_a_generator_ends_if_its_process_is_killed(node):
    items = pass_on(node.pubsub.listen("a"))

    async def enter():
        await anext(items)
        exit(self_pid(), "kill")
        await asyncio.sleep(1)

    spawn(enter)
    await asyncio.sleep(1)
    node.pubsub.broadcast("a", 1)
    assert await collect(items) == []


@on_a_node
async def test_a_task_that_only_reads_changes_nothing_by_ending(node):
    async with node.pubsub.listen("a") as messages:
        reader = plain_task(collect(messages))
        await asyncio.sleep(1)
        reader.cancel()
        await asyncio.wait([reader])
        node.pubsub.broadcast("a", 1)
        assert await anext(messages) == 1


@pytest.mark.slow
async def test_asyncio_still_reports_the_error_of_a_task_that_leaves_a_block_open(cluster):
    node = await cluster.node("alice")
    items = pass_on(node.pubsub.listen("a"))
    reported = []
    loop = asyncio.get_running_loop()
    handler = loop.get_exception_handler()

    async def enter():
        await anext(items)
        raise OSError("the browser has left")

    loop.set_exception_handler(lambda _, context: reported.append(context["exception"]))
    try:
        await asyncio.wait([plain_task(enter())])
        assert await collect(items) == []
        gc.collect()
    finally:
        loop.set_exception_handler(handler)
    assert [type(error) for error in reported] == [OSError]
