"""Readers that leave or pause, and cancellations that escape: for servers and entities, on one node and on two."""

import asyncio
import gc
import inspect
import logging
from contextlib import aclosing, suppress

import pytest

from barrel_p2p import CallError, CallTimeout, Entity, Refused, Reply, Stop, method
from barrel_p2p.servers.reader_watch import GRACE
from barrel_p2p.servers.streamed import WINDOW
from harness.stories import story

COUNT = 3 * WINDOW
PAUSE = 3 * GRACE

everywhere = pytest.mark.parametrize("place", ["server here", "server there", "entity here", "entity there"])


async def await_a_cancelled_task():
    task = asyncio.ensure_future(asyncio.sleep(100))
    task.cancel()
    await task


class Done(Stop):
    pass


class Wrapped(Reply):
    pass


class Agent(Entity):
    kind = "agent"

    async def init(self, key, state=None):
        self.ends = []

    @method(concurrent=True)
    async def count(self, pause=0, count=COUNT):
        try:
            async with asyncio.TaskGroup():
                for number in range(count):
                    await asyncio.sleep(pause)
                    yield number
        except BaseException as error:
            self.ends.append(type(error).__name__)
            raise

    @method(concurrent=True)
    async def hurried(self):
        with suppress(TimeoutError):
            async with asyncio.timeout(1):
                while True:
                    yield "more"
        for _ in range(COUNT):
            yield "late"

    @method
    async def take_ends(self):
        ends, self.ends = self.ends, []
        return ends

    @method
    async def answer(self, is_last):
        return Done(reply="bye") if is_last else Wrapped("hello")

    @method
    async def plain(self):
        await await_a_cancelled_task()

    @method(concurrent=True)
    async def beside(self):
        await await_a_cancelled_task()

    @method
    async def lone_stream(self):
        yield await await_a_cancelled_task()

    @method(concurrent=True)
    async def side_stream(self):
        yield await await_a_cancelled_task()


async def setting(world, place):
    """The node of the reader, and a function that makes a handle of a new agent."""
    (host,) = await world.cluster(1, lambda node: node.entities.register(Agent))
    reader = host if place.endswith(" here") else await world.client(contact_nodes=[host.name])

    async def new_agent(timeout=60):
        if place.startswith("entity"):
            return Agent.ref("ann", reader.node, timeout=timeout)
        return Agent.at(await host.run(Agent.start, "ann"), reader.node, timeout=timeout)

    return reader, new_agent


async def rest(stream):
    return [item async for item in stream]


async def wrapped(agent):
    async for item in agent.count():
        yield item


@pytest.fixture
def no_collector():
    gc.disable()
    yield
    gc.enable()


@everywhere
@story
async def test_a_stream_that_nobody_reads_is_cancelled(world, place, no_collector):
    reader, new_agent = await setting(world, place)
    agent, kept = await new_agent(), []

    async def handler(then):
        kept.append(stream := wrapped(agent))
        await anext(stream)
        await then()

    async def fail():
        raise OSError

    async def cancel():
        asyncio.current_task().cancel()
        await asyncio.sleep(1)

    async def main():
        for then in (fail, cancel):
            await asyncio.gather(handler(then), return_exceptions=True)
            await asyncio.sleep(GRACE + 1)
            assert await agent.take_ends() == ["CancelledError"]
            with pytest.raises(CallError, match="no task read on"):
                await rest(kept.pop())

        stream = agent.count(30)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(stream), 1)
        await asyncio.sleep(GRACE + 1)
        assert await agent.take_ends() == ["CancelledError"]

    await reader.run(main)


@everywhere
@story
async def test_leaving_a_stream_cancels_its_generator_at_once(world, place, no_collector):
    reader, new_agent = await setting(world, place)
    agent = await new_agent()

    async def by_break():
        async for _ in agent.count():
            await asyncio.sleep(1)  # until the generator waits for its reader
            break

    async def by_aclose():
        async with aclosing(agent.count()) as stream:
            assert inspect.isasyncgen(stream) and await stream.asend(None) == 0
            await asyncio.sleep(1)
        assert await rest(stream) == []
        return stream

    async def by_timeout():
        with pytest.raises(TimeoutError) as kept:
            async with asyncio.timeout(1):
                async for _ in agent.count(30):
                    pass
        return kept

    async def main():
        for leave in (by_break, by_aclose, by_timeout):
            _kept = await leave()
            await asyncio.sleep(1)
            assert await agent.take_ends() == ["CancelledError"], leave

    await reader.run(main)


@everywhere
@story
async def test_a_slow_reader_keeps_its_stream(world, place):
    reader, new_agent = await setting(world, place)
    agent = await new_agent()

    async def skip(stream):
        await anext(stream)

    async def read_slowly(stream, read_one):
        for _ in range(2):
            await read_one(stream)
            await asyncio.sleep(PAUSE)
        assert await rest(stream) == list(range(2, COUNT))

    async def hand_over(queue):
        await anext(stream := agent.count())
        queue.put_nowait(stream)

    async def take_over():
        await asyncio.create_task(hand_over(queue := asyncio.Queue()))
        await asyncio.sleep(PAUSE)
        await anext(stream := queue.get_nowait())
        await asyncio.sleep(PAUSE)
        assert await rest(stream) == list(range(2, COUNT))

    async def main():
        await asyncio.gather(
            read_slowly(agent.count(), anext),
            read_slowly(agent.count(), lambda stream: asyncio.wait_for(anext(stream), 30)),
            read_slowly(wrapped(agent), lambda stream: asyncio.ensure_future(anext(stream))),
            read_slowly(agent.count(), lambda stream: asyncio.create_task(skip(stream))),
            take_over(),
        )

    await reader.run(main)


@pytest.mark.slow
@everywhere
@story
async def test_a_timeout_around_a_read_is_no_end(world, place):
    reader, new_agent = await setting(world, place)
    patient, hasty = await new_agent(), await new_agent(timeout=2)

    async def in_a_block(stream):
        async with asyncio.timeout(1):
            return await anext(stream)

    async def with_heartbeats(stream, read_one, timeouts):
        items = []
        for _ in range(100):
            try:
                items.append(await read_one(stream))
            except TimeoutError as error:
                timeouts.append(type(error))
            except StopAsyncIteration:
                return items

    async def main():
        for read_one in (in_a_block, lambda stream: asyncio.wait_for(anext(stream), 1)):
            assert await with_heartbeats(patient.count(GRACE + 2, 3), read_one, timeouts := []) == [0, 1, 2]
            assert set(timeouts) == {TimeoutError}
        with pytest.raises(CallError, match="an earlier read has timed out"):
            await with_heartbeats(hasty.count(30), in_a_block, timeouts := [])
        assert CallTimeout in timeouts, "heartbeats don't postpone the timeout of the handle"

    await reader.run(main)


@everywhere
@story
async def test_a_generator_handles_its_own_timeout_while_it_waits_for_its_reader(world, place):
    reader, new_agent = await setting(world, place)
    agent = await new_agent()

    async def main():
        await anext(stream := agent.hurried())
        await asyncio.sleep(2)
        assert await rest(stream) == ["more"] * (WINDOW - 1) + ["late"] * COUNT

    await reader.run(main)


@everywhere
@story
async def test_a_cancellation_that_escapes_from_a_method_is_a_crash_unless_it_is_concurrent(world, place):
    reader, new_agent = await setting(world, place)

    async def use(agent, name):
        result = getattr(agent, name)()
        await (rest(result) if name.endswith("stream") else result)

    agent = await new_agent()
    for name in ("beside", "side_stream"):
        before = len(world.log)
        with pytest.raises(Refused, match="cancelled"):
            await reader.run(use, agent, name)
        (line,) = [line.text for line in list(world.log)[before:] if line.level >= logging.WARNING]
        assert "was cancelled" in line and name in line

    for name in ("plain", "lone_stream"):
        before = len(world.log)
        with pytest.raises(CallError, match="CancelledError") as raised:
            await reader.run(use, await new_agent(), name)
        await asyncio.sleep(PAUSE)
        assert not isinstance(raised.value, Refused)
        (line,) = [line.text for line in list(world.log)[before:] if line.level >= logging.ERROR]
        assert "crashed" in line and name in line


@everywhere
@story
async def test_subclasses_of_reply_and_stop_are_not_sent_as_values(world, place):
    reader, new_agent = await setting(world, place)
    agent = await new_agent()
    assert [await reader.run(agent.answer, is_last) for is_last in (False, True)] == ["hello", "bye"]
