"""An entity that is about to move answers quick calls while its long calls run, and still comes to an end."""

import asyncio

import pytest

from barrel_p2p import Entity, Refused, call, entity, method
from harness.stories import story

anywhere = pytest.mark.parametrize("is_local", [True, False])


class Busy(Refused):
    pass


class Agent(Entity):
    kind = "agent"

    async def init(self, key, state=None):
        self.rings = 0

    @method(concurrent=True)
    async def stream(self, seconds: int):
        for number in range(seconds):
            await asyncio.sleep(1)
            yield number

    @method(concurrent=True)
    async def think(self, seconds: int) -> None:
        await asyncio.sleep(seconds)

    @method
    async def status(self) -> str:
        return self.node.name

    @method(concurrent=True)
    async def peek(self) -> str:
        return self.node.name

    @method
    async def remind(self) -> None:
        await self.remind_after("ring", 1)

    async def handle_call(self, request, from_):
        return self.rings if request == "rings" else self.node.name

    async def handle_reminder(self, name):
        self.rings += 1
        if self.rings == 1:
            raise Busy("not now")


def app(node):
    node.entities.register(Agent)


async def stream(key, seconds):
    assert [number async for number in Agent.ref(key, timeout=100).stream(seconds)] == list(range(seconds))


async def think(key, seconds):
    await Agent.ref(key, timeout=100).think(seconds=seconds)


async def quick_calls(key):
    agent = Agent.ref(key, timeout=1)
    return {await agent.status(), await agent.peek(), await call(entity("agent", key), "where", 1)}


async def start(world):
    (host,) = await world.cluster(1, app)
    await world.until(lambda: host.node.ready)
    return host


@pytest.mark.slow
@anywhere
@pytest.mark.parametrize("long_call", [stream, think])
@story
async def test_quick_calls_are_answered_while_a_later_long_call_runs(world, long_call, is_local):
    host, keys = await start(world), range(8)
    first = asyncio.gather(*(host.run(long_call, key, 15) for key in keys))
    await asyncio.sleep(1)
    late = await world.start("late@10.0.9.9", app, contact_nodes=[host.name])
    await asyncio.sleep(8)
    caller = host if is_local else late
    key = next(key for key in keys if host.node.entities.owner("agent", key) == late.name)
    second = caller.run(long_call, key, 30)
    await first
    for _ in range(10):
        await asyncio.sleep(1)
        assert await caller.run(quick_calls, key) == {host.name}
    await second
    await asyncio.sleep(3)
    assert await caller.run(quick_calls, key) == {late.name}


@pytest.mark.slow
@story
async def test_steady_load_of_all_kinds_lets_an_entity_move(world):
    host, other = await world.cluster(2, app)
    await world.until(lambda: host.node.ready and other.node.ready)
    await asyncio.sleep(3)
    key, calls = next(key for key in range(20) if host.node.entities.owner("agent", key) == host.name), []
    for second in range(30):
        calls += [other.run(stream, key, 7), other.run(think, key, 3)]
        calls.append(other.run(lambda: Agent.ref(key, timeout=30).status()))
        await asyncio.sleep(1)
        if second == 5:
            stopping = asyncio.create_task(host.stop())
    assert stopping.done()
    await asyncio.gather(*calls)


@story
async def test_a_reminder_that_a_subclass_of_refused_turns_down_is_retried(world):
    host = await start(world)
    await host.run(lambda: Agent.ref(1, timeout=30).remind())
    await asyncio.sleep(120)
    assert await host.run(call, entity("agent", 1), "rings") == 2
