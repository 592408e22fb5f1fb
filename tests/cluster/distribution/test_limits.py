"""Whatever a sender accepts, its peers accept too. Each test searches the largest value that a way of sending takes.

That value must arrive, the next one must be refused at the caller, and the connection must be the same afterwards.
"""

from __future__ import annotations

import asyncio
import itertools
import logging

import pytest

from barrel_p2p import (
    CallError,
    GenServer,
    MessageTooLarge,
    Refused,
    RemoteError,
    call,
    cast,
    entity,
    exit,
    link,
    monitor,
    process_flag,
    receive,
    register,
    self_pid,
    send,
    spawn,
)
from barrel_p2p.distribution import limits
from barrel_p2p.distribution.remote import signals_in
from barrel_p2p.options import MIN_ACCEPTED
from barrel_p2p.term.types import Atom
from harness.internals import kernel_of, runtime_of, service_behind
from harness.waiting import until

pytestmark = pytest.mark.usefixtures("carrier")

LOW = 65_536
REFUSALS = (ValueError, Refused, RemoteError)
numbers = itertools.count()


def deep(levels):
    nested = b"leaf"
    for _ in range(levels):
        nested = (nested,)
    return nested


def with_new_atoms(size):
    """Over TCP, the atoms travel in the header of the message."""
    return [bytes(size), *(Atom(f"{next(numbers):0200}") for _ in range(200))]


def keys_in_keys(levels):
    """The decoder compares such keys once on each level."""
    nested = bytes(2000)
    for _ in range(levels):
        nested = frozenset({"text", (nested,)})
    return nested


class Server(GenServer):
    async def init(self, got, state=None):
        self.got = got

    async def handle_call(self, request, from_):
        match request:
            case ("reply", shape, size):
                return SHAPES[shape](size)
            case ("save", shape, size):
                try:
                    await self.save(SHAPES[shape](size))
                except ValueError as error:
                    raise Refused(str(error)) from None
            case _:
                self.got.append(request)

    async def handle_cast(self, request):
        self.got.append(request)

    handle_info = handle_cast


SHAPES = {"bytes": bytes, "depth": deep, "atoms": with_new_atoms, "keys": keys_in_keys}


class Ways:
    """Each method sends a value from ``here`` to ``there``, and returns when it has arrived."""

    def __init__(self, here, there, server, got):
        self.here, self.there, self.server, self.got = here, there, server, got
        self.maps = [node.maps.open("files") for node in (here, there)]
        there.export(lambda value: None, module="limits", name="take")
        there.export(lambda shape, size: SHAPES[shape](size), module="limits", name="give")

    async def _delivered(self):
        await until(lambda: self.got)
        self.got.clear()

    async def send(self, shape, size):
        send(self.server, SHAPES[shape](size))
        await self._delivered()

    async def cast(self, shape, size):
        cast(("server", self.there.name), SHAPES[shape](size))
        await self._delivered()

    async def call(self, shape, size):
        await call(self.server, SHAPES[shape](size), timeout=30)
        await self._delivered()

    async def reply(self, shape, size):
        await call(self.server, ("reply", shape, size), timeout=30)

    async def argument(self, shape, size):
        await self.here.rpc(self.there.name, "limits", "take", [SHAPES[shape](size)], timeout=30)

    async def result(self, shape, size):
        await self.here.rpc(self.there.name, "limits", "give", [shape, size], timeout=30)

    async def gossip(self, shape, size):
        self.here.gossip.broadcast("news", SHAPES[shape](size))
        await self._delivered()

    async def pubsub(self, shape, size):
        self.here.pubsub.broadcast("news", SHAPES[shape](size))
        await self._delivered()

    async def map_value(self, shape, size):
        key = next(numbers)
        self.maps[0][key] = SHAPES[shape](size)
        await until(lambda: key in self.maps[1])

    async def map_key(self, shape, size):
        count = len(self.maps[1])
        self.maps[0][SHAPES[shape](size)] = 1
        await until(lambda: len(self.maps[1]) > count)

    async def metadata(self, shape, size):
        name = f"service {next(numbers):06}"
        self.here.registry.register(name, meta={"about": SHAPES[shape](size)})
        await until(lambda: self.there.registry.lookup(name))

    async def group(self, shape, size):
        count = len(self.there.groups.which())
        self.here.groups.join(SHAPES[shape](size))
        await until(lambda: len(self.there.groups.which()) > count)

    async def reminder(self, shape, size):
        theirs = service_behind(self.there.reminders).copy._state.map
        count = len(theirs)
        await self.here.reminders.remind_after(next(numbers), 3600, SHAPES[shape](size))
        await until(lambda: len(theirs) > count)

    async def global_name(self, shape, size):
        count = len(self.there.global_.registered_names())
        assert await self.here.global_.register_name(SHAPES[shape](size), spawn(receive))
        assert len(self.there.global_.registered_names()) > count

    async def state(self, shape, size):
        await call(entity("diary", next(numbers)), ("save", shape, size), timeout=30)  # both hosts have it then


MESSAGES = ["send", "cast", "call", "reply", "argument", "result", "gossip", "pubsub"]
SHARED = ["map_value", "map_key", "metadata", "group", "reminder", "global_name", "state"]


async def ways_between(cluster, here, there):
    theirs = await cluster.node("there", **there)
    got = []

    async def subscriber():
        theirs.gossip.subscribe("news")
        theirs.pubsub.subscribe("news")
        while True:
            got.append(await receive())

    spawn(subscriber)
    server = await Server.start(got, name="server")
    ours = await cluster.node("here", **here)
    await ours.join(theirs.name)
    for node in (ours, theirs):
        node.entities.register("diary", Server)
    await until(
        lambda: all(len(node.registry.lookup(Atom("barrel_p2p_entities:diary"))) == 2 for node in (ours, theirs))
    )
    await ours.global_.sync()
    return Ways(ours, theirs, server, got)


async def boundary(way, shape, high):
    """The largest size that arrives, and the refusal of the next."""
    low, refusal = 0, None
    while high - low > 1:
        middle = (low + high) // 2
        try:
            await way(shape, middle)
            low = middle
        except REFUSALS as error:
            high, refusal = middle, error
    assert refusal is not None, f"{way.__name__} refused nothing"
    return low, str(refusal)


@pytest.fixture(autouse=True)
def no_trouble(caplog):
    yield
    lines = [record.getMessage()[:300] for record in caplog.get_records("call") if record.levelno >= logging.WARNING]
    assert [line for line in lines if "internal error" in line or "protocol" in line] == []


def channel_of(ways):
    return kernel_of(ways.here).connections.open[ways.there.name]


@pytest.mark.slow
@pytest.mark.parametrize("lower", ["here", "there"])
async def test_the_lower_max_message_holds_for_both_nodes(cluster, lower):
    options = {"here": {}, "there": {}} | {lower: {"max_message": LOW}}
    ways = await ways_between(cluster, **options)
    channel = channel_of(ways)
    for name in MESSAGES if lower == "here" else MESSAGES[:-2]:
        size, refusal = await boundary(getattr(ways, name), "bytes", 2 * LOW)
        assert LOW - 300 < size < LOW and f"max_message={LOW}" in refusal, name
        sender = "there" if name in ("reply", "result") else "here"
        assert (f"of {lower}@" in refusal) == (sender != lower), name
    assert channel_of(ways) is channel


@pytest.mark.slow
async def test_shared_values_have_their_own_limits_whatever_max_message_is(cluster):
    ways = await ways_between(cluster, {"max_message": LOW}, {"max_message": LOW})
    channel = channel_of(ways)
    most = {"map_value": 1 << 20, "map_key": 4096, "group": 3072, "state": 1 << 20}
    for name in SHARED:
        limit = most.get(name, 1 << 16)
        size, refusal = await boundary(getattr(ways, name), "bytes", limit + 100)
        assert limit - 300 < size and str(limit) in refusal, name
    assert channel_of(ways) is channel


@pytest.mark.slow
async def test_the_deepest_value_arrives(cluster):
    ways = await ways_between(cluster, {}, {})
    channel = channel_of(ways)
    for name in {*MESSAGES, *SHARED} - {"reply"}:
        levels, refusal = await boundary(getattr(ways, name), "depth", 520)
        assert levels > 500 and "max_depth" in refusal, name
    assert channel_of(ways) is channel


@pytest.mark.slow
async def test_a_term_that_the_decoder_would_refuse_is_refused_by_its_sender(cluster):
    ways = await ways_between(cluster, {}, {})
    channel = channel_of(ways)
    for name in ("send", "result", "state"):
        levels, refusal = await boundary(getattr(ways, name), "keys", 16)
        assert levels >= 8 and "keys of maps" in refusal, name
    with pytest.raises(MessageTooLarge, match="more memory than 64 MiB"):
        send(ways.server, [[]] * 1_100_000)
    await ways.send("bytes", 1)
    assert channel_of(ways) is channel


@pytest.mark.slow
async def test_a_value_above_the_usual_limit_needs_room_on_each_connected_node(cluster):
    ways = await ways_between(cluster, {}, {"max_message": LOW})
    here, there = (node.maps.open("films", max_value_bytes=1 << 30) for node in (ways.here, ways.there))
    for write in (lambda value: here.update(film=value), lambda value: ways.here.gossip.broadcast("news", value)):
        with pytest.raises(MessageTooLarge, match=f"max_message={LOW} of there@"):
            write(bytes(MIN_ACCEPTED))
        write(bytes(MIN_ACCEPTED - limits.ENVELOPE - 100))
    await until(lambda: "film" in there and ways.got)


async def test_an_entry_that_a_new_node_cannot_take_holds_back_no_other(cluster, caplog):
    small = await cluster.node("small", max_message=LOW)
    large = await cluster.node("large")
    theirs, ours = (node.maps.open("films", max_value_bytes=1 << 30) for node in (small, large))
    ours.update(before=1, film=bytes(MIN_ACCEPTED), after=2)
    ours._state.map.put("stored", deep(510), large.name, 1)  # as a release has accepted it
    ours["last"] = 3
    await asyncio.sleep(0)
    await large.join(small.name)
    channel = kernel_of(large).connections.open[small.name]
    await until(lambda: set(theirs) == {"before", "after", "last"})
    assert f"misses a part of barrel_p2p_map_replica$films: a message of {MIN_ACCEPTED // 1000}" in caplog.text
    assert kernel_of(large).connections.open[small.name] is channel


@pytest.mark.slow
@pytest.mark.parametrize("way", ["send", "call", "rpc", "exit"])
async def test_a_message_that_waits_for_the_connection(cluster, caplog, way):
    small = await cluster.node("small", max_message=LOW)
    got = []
    server = await Server.start(got, name="server")
    victim = spawn(receive)
    watched = runtime_of(small).find(victim)
    small.export(len, module="limits", name="len")
    large = await cluster.node("large")
    send(server, bytes(2 * LOW))  # accepted, so it arrives
    value, refusal = bytes(MIN_ACCEPTED), f"max_message={LOW} of small@"
    if way == "send":
        send(server, value)
        await until(lambda: refusal in caplog.text)
    elif way == "call":
        with pytest.raises(Refused, match=refusal):
            await call(server, value, timeout=30)
    elif way == "rpc":
        with pytest.raises(MessageTooLarge, match=refusal):
            await large.rpc(small.name, "limits", "len", [value], timeout=30)
    else:
        exit(victim, value)
        await until(lambda: runtime_of(small).find(victim) is not watched)
    await call(server, "last", timeout=30)
    assert got == [bytes(2 * LOW), "last"]


async def test_max_message_holds_before_the_connection_is_up(cluster):
    await cluster.node("there")
    register("me", self_pid())
    await cluster.node("here", max_message=LOW)
    with pytest.raises(MessageTooLarge, match=f"max_message={LOW}"):
        send(("me", "there@127.0.0.1"), bytes(LOW))


@pytest.mark.slow
async def test_one_message_above_send_hard_limit_keeps_the_connection(cluster):
    ways = await ways_between(cluster, {"send_high_water": LOW, "send_hard_limit": 4 * LOW}, {})
    channel = channel_of(ways)
    send(ways.server, bytes(20 << 20))
    await ways.call("bytes", 1)
    assert channel_of(ways) is channel


@pytest.mark.slow
async def test_one_link_or_monitor_too_many_fires_at_once(cluster, monkeypatch):
    ways = await ways_between(cluster, {}, {})
    channel = channel_of(ways)
    monkeypatch.setattr(signals_in, "MAX_BONDS", 0)
    process_flag("trap_exit", True)
    for bind in (monitor, link):
        bind(ways.server)
        reason, text = (await receive(timeout=30))[-1]
        assert reason == "system_limit" and "links and monitors" in text
    with pytest.raises(CallError, match="links and monitors"):
        await ways.call("bytes", 1)
    await ways.send("bytes", 1)
    assert channel_of(ways) is channel
