"""A mailbox that drops or exits is full only if its process is behind, however the messages are batched."""

import asyncio

import pytest

from barrel_p2p import Atom, GenServer, call, cast, entity, exit, is_alive, receive, send, spawn
from barrel_p2p.process import bounded, process
from barrel_p2p.process.current import current_process
from harness.logs import warnings_of
from harness.stories import story

LIMIT = 10
NUMBERS = list(range(3 * process.REDUCTIONS))  # more than a process takes in one turn
policies = pytest.mark.parametrize("when_full", ["drop", "exit"])
anywhere = pytest.mark.parametrize("place", ["local", "remote"])
anyhow = pytest.mark.parametrize("way", ["send", "publish"])


async def burst(world, place, way, when_full, pause=0):
    """Return the reader's node, its pid, and what it got."""
    home, other = await world.cluster(2)
    sender, got = home if place == "local" else other, []

    async def reader():
        home.node.pubsub.subscribe("numbers")
        while True:
            got.append(await receive())
            if pause:
                await asyncio.sleep(pause)

    async def write():
        for number in NUMBERS:
            if way == "send":
                send(pid, number)
            else:
                await sender.node.pubsub.publish("numbers", number)

    pid = await home.run(lambda: spawn(reader, max_mailbox=LIMIT, when_full=when_full))
    await asyncio.sleep(1)
    await sender.run(write)
    await asyncio.sleep(30)
    return home, pid, got


@pytest.mark.slow
@anywhere
@anyhow
@policies
@story
async def test_a_quick_process_gets_a_whole_burst(world, place, way, when_full):
    _, _, got = await burst(world, place, way, when_full)
    assert got == NUMBERS
    assert not warnings_of(world)


@pytest.mark.slow
@anywhere
@anyhow
@story
async def test_a_slow_process_keeps_its_bound_and_one_line_tells_of_the_drops(world, place, way):
    home, _, got = await burst(world, place, way, "drop", pause=1)
    assert got == NUMBERS[: LIMIT + 1]
    assert ["drops messages" in line.text for line in warnings_of(world)] == [True]
    if way == "publish":
        assert home.node.telemetry.metrics()["barrel_p2p.pubsub.dropped"].value == len(NUMBERS) - len(got)


@anywhere
@story
async def test_a_slow_process_still_exits(world, place):
    home, pid, got = await burst(world, place, "publish", "exit", pause=1)
    assert got == [0]
    assert not await home.run(is_alive, pid)


@story
async def test_a_burst_has_a_bound_in_bytes(world, monkeypatch):
    monkeypatch.setattr(bounded, "MAX_BYTES", 100 * bounded.OVERHEAD)
    _, _, got = await burst(world, "local", "send", "drop")
    assert LIMIT < len(got) <= LIMIT + 100


@policies
@story
async def test_a_quick_server_gets_a_whole_burst(world, when_full):
    class Counter(GenServer):
        max_mailbox, count = LIMIT, 0

        async def handle_cast(self, request):
            self.count += 1

        async def handle_call(self, request, from_):
            return self.count

    Counter.when_full = when_full
    home, other = await world.cluster(2)
    pid = await home.run(Counter.start)
    await other.run(lambda: [cast(pid, number) for number in NUMBERS])
    assert await other.run(call, pid, "count") == len(NUMBERS)


@pytest.mark.slow
@anywhere
@policies
@pytest.mark.parametrize("pause", [0, 1])
@story
async def test_a_burst_that_starts_an_entity_is_a_burst_too(world, place, when_full, pause):
    got = []

    class Counter(GenServer):
        max_mailbox = LIMIT

        async def handle_cast(self, number):
            got.append(number)
            if pause:
                await asyncio.sleep(pause)

    Counter.when_full = when_full
    home, other = await world.cluster(2)
    await home.run(home.node.entities.register, "counter", Counter)
    await (home if place == "local" else other).run(lambda: [cast(entity("counter", 1), each) for each in range(100)])
    await asyncio.sleep(30)
    if not pause:
        assert got == list(range(100))
    elif when_full == "drop":
        assert got == list(range(LIMIT + 1))
    else:
        assert len(got) < 100


@story
async def test_a_signal_within_a_burst_is_not_dropped(world):
    (home,), got = await world.cluster(1), []

    async def reader():
        current_process().trap_exit = True
        while True:
            got.append(await receive())
            await asyncio.sleep(1)

    def write():
        for number in range(10):
            send(pid, number)
            if number == 7:
                exit(pid, "why")

    pid = await home.run(lambda: spawn(reader, max_mailbox=2, when_full="drop"))
    await asyncio.sleep(1)
    await home.run(write)
    await asyncio.sleep(30)
    assert got[:3] == [0, 1, 2]
    assert [message[0] for message in got[3:]] == [Atom("EXIT")]
