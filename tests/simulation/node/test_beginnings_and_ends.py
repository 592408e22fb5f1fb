"""What a program sends before its node has joined, and what a stop finishes, isn't lost."""

import asyncio
from random import Random

import pytest

from barrel_p2p import (
    ChildSpec,
    EncodeError,
    GenServer,
    NoProc,
    NotConnected,
    Supervisor,
    call,
    cast,
    exit,
    receive,
    send,
    spawn_link,
    via,
)
from harness.logs import warnings_of
from harness.samples import seeds
from harness.stories import story

ADDRESSES = {"pool": via("pool", "notes"), "registry": via("registry", "notes")}
POOL = ADDRESSES["pool"]
WAYS = pytest.mark.parametrize("way", ["pubsub", "gossip", *ADDRESSES])


class Notes(GenServer):
    async def init(self, notes):
        self.notes = notes

    async def handle_cast(self, note):
        self.notes.append(note)

    async def handle_call(self, request, from_):
        return list(self.notes)


async def receiver(host, way):
    """Return the list of what a node gets in one way."""
    notes = []

    async def listen():
        async with getattr(host.node, way).listen("notes") as messages:
            async for message in messages:
                notes.append(message)

    if way in ADDRESSES:
        await host.run(Notes.start, notes, name=ADDRESSES[way])
    else:
        host.run(listen)
    await asyncio.sleep(0.1)
    return notes


def tell(node, way, *notes):
    for note in notes:
        cast(ADDRESSES[way], note) if way in ADDRESSES else getattr(node, way).broadcast("notes", note)


async def cut_off_newcomer(world, **options):
    (seed,) = await world.cluster(1)
    world.cut(seed, world.host("late"))
    return seed, await world.start("late", contact_nodes=[seed.name], contact_retry_ms=500, **options)


# --- before the join --------------------------------------------------------------------------------------------------


@pytest.mark.slow
@WAYS
@pytest.mark.parametrize("seed", seeds(2, for_release=30))
@story
async def test_each_message_around_the_join_arrives_once(world, way, seed):
    rng = Random(seed)
    first, *_, last = await world.cluster(rng.randint(2, 4))
    notes = await receiver(last, way)
    job = await world.start("job", lambda node: tell(node, way, *range(100)), contact_nodes=[first.name])
    for number in range(100, 130):
        await job.run(tell, job.node, way, number)
        await asyncio.sleep(rng.choice([0, 0.002, 0.1]))
    await asyncio.sleep(5)
    assert (sorted(notes) if way == "gossip" else notes) == list(range(130))


@WAYS
@story
async def test_a_message_is_kept_for_ten_seconds_as_it_was_sent(world, way):
    seed, late = await cut_off_newcomer(world)
    notes = await receiver(seed, way)
    await late.run(tell, late.node, way, "old", "old")
    await asyncio.sleep(10.5)
    note = ["new"]
    await late.run(tell, late.node, way, note)
    note.append("changed")
    world.heal()
    await asyncio.sleep(15)
    assert notes == [["new"]]
    assert len(warnings_of(world, "drops messages for other nodes")) == 1


@pytest.mark.parametrize("way", ["pubsub", "gossip"])
@story
async def test_local_subscribers_get_an_early_message_at_once_and_only_once(world, way):
    _, late = await cut_off_newcomer(world)
    notes = await receiver(late, way)
    await late.run(tell, late.node, way, "early")
    await asyncio.sleep(0.01)
    assert notes == ["early"]
    world.heal()
    await asyncio.sleep(10)
    assert notes == ["early"]


@story
async def test_an_early_publisher_waits_instead_of_filling_the_memory(world):
    seed, late = await cut_off_newcomer(world, send_hard_limit=4 << 20)
    notes = await receiver(seed, "pubsub")

    async def publish():
        for number in range(25):
            await late.node.pubsub.publish("notes", (number, bytes(100_000)))

    publishing = late.run(publish)
    await asyncio.sleep(1)
    assert not publishing.done()
    world.heal()
    await world.until(lambda: len(notes) == 25)
    assert [number for number, _ in notes] == list(range(25))


@pytest.mark.slow
@pytest.mark.parametrize("way", ADDRESSES)
@story
async def test_a_call_comes_after_the_early_casts(world, way):
    seed, other = await world.cluster(2)
    await receiver(other, way)
    job = await world.start("job", lambda node: tell(node, way, 1, 2), contact_nodes=[seed.name])
    await job.run(job.node.join, seed.name)
    assert await job.run(call, ADDRESSES[way], "notes") == [1, 2]


@pytest.mark.parametrize("way", ADDRESSES)
@story
async def test_only_a_cast_that_can_be_sent_is_kept_and_only_for_ten_seconds(world, way):
    seed, late = await cut_off_newcomer(world)
    with pytest.raises(NoProc):
        await late.run(send, ADDRESSES[way], "plain")
    with pytest.raises(EncodeError):
        await late.run(tell, late.node, way, object())
    world.heal()
    await late.run(late.node.wait_ready)
    await late.run(tell, late.node, way, "for nobody")
    await asyncio.sleep(6)
    await late.run(tell, late.node, way, "in time")
    await asyncio.sleep(5)
    notes = await receiver(seed, way)
    await asyncio.sleep(15)
    assert notes == ["in time"]
    assert len(warnings_of(world, "has dropped casts that found no server")) == 1


@story
async def test_the_stop_of_a_node_that_cannot_join_ends_and_warns(world):
    _, late = await cut_off_newcomer(world)
    await late.run(tell, late.node, "pubsub", "lost")
    async with asyncio.timeout(5):
        await late.stop()
    assert warnings_of(world, "drops messages for other nodes, because it stops")


@story
async def test_a_stopped_node_refuses_to_publish(world):
    (host,) = await world.cluster(1)

    async def program(node):
        phoenix = node.pubsub.phoenix("Shop.PubSub")
        await node.stop()
        for topics in (node.pubsub, node.gossip, phoenix):
            with pytest.raises(NotConnected, match="has stopped"):
                topics.broadcast("notes", 1)
        with pytest.raises(NotConnected, match="has stopped"):
            await node.pubsub.publish("notes", 1)

    await host.run(program, host.node)


# --- hold_readiness ---------------------------------------------------------------------------------------------------


@story
async def test_a_held_instance_serves_only_its_own_node_and_an_offered_one_stays(world):
    web, worker = await world.cluster(2)

    async def prepare(node):
        with node.hold_readiness():
            await Notes.start([], name=POOL)
            cast(POOL, "warm")
            assert await call(POOL, "notes") == ["warm"]
            await asyncio.sleep(5)
        await node.wait_ready()
        with node.hold_readiness():
            await asyncio.sleep(5)

    worker.run(prepare, worker.node)
    await asyncio.sleep(4)
    with pytest.raises(NoProc):
        await web.run(call, POOL, "notes")
    await asyncio.sleep(3)
    assert not worker.node.ready and await web.run(call, POOL, "notes") == ["warm"]


@story
async def test_a_held_instance_serves_its_own_node_once_that_has_joined(world):
    seed, late = await cut_off_newcomer(world)

    async def prepare(node):
        with node.hold_readiness():
            await Notes.start([], name=POOL)
            cast(POOL, "warm")
            notes = await call(POOL, "notes", 30)
            await asyncio.sleep(2)
            return notes, seed.node.registry.lookup("notes")

    preparing = late.run(prepare, late.node)
    await asyncio.sleep(1)
    world.heal()
    assert await preparing == (["warm"], [])
    await world.until(lambda: seed.node.registry.lookup("notes"))


# --- terminate --------------------------------------------------------------------------------------------------------


class Buffer(GenServer):
    async def init(self, events, seconds=0.1):
        self.events = events
        self.seconds = seconds

    async def handle_cast(self, seconds):
        await asyncio.sleep(seconds)

    async def terminate(self, reason):
        await asyncio.sleep(self.seconds)
        self.events.append(reason)


@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize(
    ("reason", "runs"), [("shutdown", True), (("shutdown", 7), True), ("broken", False), ("kill", False)]
)
@story
async def test_terminate_runs_after_an_exit_signal_if_its_reason_is_orderly(world, reason, runs, is_busy):
    (host,) = await world.cluster(1)
    events = []
    pid = await host.run(Buffer.start, events)
    await host.run(cast, pid, 60 * is_busy)
    await asyncio.sleep(1)
    await host.run(exit, pid, reason)
    await asyncio.sleep(1)
    assert events == [reason] * runs


@story
async def test_terminate_has_the_shutdown_of_its_child_at_a_stop(world):
    events = []
    children = [ChildSpec("slow", (Buffer, (events, 20)), shutdown=30), ChildSpec("hung", (Buffer, (events, 900)))]
    host = await world.start("host", lambda node: Supervisor.start_link(children))
    async with asyncio.timeout(30):
        await host.stop()
    assert events == ["shutdown"]


@story
async def test_terminate_does_not_run_before_init_has_returned(world):
    class Slow(Buffer):
        async def init(self, events):
            await super().init(events)
            await asyncio.sleep(60)

    (host,) = await world.cluster(1)
    events = []
    starting = host.run(Slow.start, events)
    await asyncio.sleep(1)
    await host.stop()
    await asyncio.gather(starting, return_exceptions=True)
    assert not events


# --- children on other nodes ------------------------------------------------------------------------------------------


class Remote:
    @classmethod
    async def start_on(cls, node):
        return await spawn_link("archive:write", node=node)


async def supervised_from_afar(world, count, shutdown):
    """Return the supervisor's host, the children's host, and a list of the cleanups of ten seconds that have ended."""
    cleanups = []

    async def write():
        try:
            await receive()
        finally:
            await asyncio.sleep(10)
            cleanups.append(world.now)

    there = await world.start("there", lambda node: node.export(write, module="archive"))
    children = [ChildSpec(n, (Remote.start_on, (there.name,)), shutdown=shutdown) for n in range(count)]
    here = await world.start("here", lambda node: Supervisor.start_link(children), contact_nodes=[there.name])
    await asyncio.sleep(2)
    return here, there, cleanups


@pytest.mark.slow
@pytest.mark.parametrize(("shutdown", "finished"), [(30, 3), ("infinity", 3), (float("inf"), 3), (7, 0)])
@story
async def test_children_on_another_node_get_their_shutdown(world, shutdown, finished):
    here, _, cleanups = await supervised_from_afar(world, 3, shutdown)
    await here.stop()
    assert len(cleanups) == finished
    await asyncio.sleep(30)
    assert len(cleanups) == finished


@story
async def test_a_child_on_a_hung_node_holds_a_stop_only_for_its_shutdown(world):
    here, there, _ = await supervised_from_afar(world, 1, 8)
    there.block(300)
    async with asyncio.timeout(25):
        await here.stop()
