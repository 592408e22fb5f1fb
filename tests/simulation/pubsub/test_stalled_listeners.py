"""A listener without ``max_mailbox`` slows its publishers at ``send_hard_limit``, and ends only if it has stalled."""

import asyncio

import pytest

from barrel_p2p import Exit
from harness.logs import warnings_of
from harness.pubsub import SMALL, labels, listen, publish
from harness.stories import story

SIZE = 100_000
FITTING = SMALL["send_hard_limit"] // SIZE


async def pair(world):
    return await world.cluster(2, max_message=1 << 20, **SMALL)


@pytest.mark.slow
@story
async def test_a_slow_listener_sets_the_pace_and_misses_nothing(world):
    camera, web = await pair(world)
    queues = []

    async def read_slowly():
        got = []
        async with web.node.pubsub.listen("prices") as messages:
            async for number, _ in messages:
                got.append(number)
                queues.append(messages.process.queued)
                if number == 59:
                    return got
                await asyncio.sleep(8)

    reading = web.run(read_slowly)
    await asyncio.sleep(1)
    await camera.run(publish, camera, range(60), SIZE)
    assert await reading == list(range(60))
    assert FITTING - 2 <= max(queues) <= FITTING + 5


@story
async def test_a_listener_below_the_limit_may_pause_for_any_time(world):
    camera, web = await pair(world)

    async def read_late():
        async with web.node.pubsub.listen("prices") as messages:
            await asyncio.sleep(100)
            return [(await anext(messages))[0] for _ in range(FITTING - 2)]

    reading = web.run(read_late)
    await asyncio.sleep(1)
    await camera.run(publish, camera, range(FITTING - 2), SIZE)
    assert await reading == list(range(FITTING - 2))


async def in_block(node, queues):
    async with node.pubsub.listen("prices") as messages:
        queues.append(messages.process)
        await asyncio.sleep(100)


async def in_generator(node, queues):
    async def items():
        async with node.pubsub.listen("prices") as messages:
            queues.append(messages.process)
            async for message in messages:
                yield message

    async for _ in items():
        await asyncio.sleep(100)


@pytest.mark.slow
@pytest.mark.parametrize("stall", [in_block, in_generator])
@story
async def test_a_stalled_listener_ends_after_a_lease_and_the_others_go_on(world, stall):
    camera, web = await pair(world)
    queues, got = [], listen(web, "prices")
    stalled = web.run(stall, web.node, queues)
    await asyncio.sleep(1)
    began = world.now
    await camera.run(publish, camera, range(60), SIZE)
    assert 10 < world.now - began < 12
    await world.until(lambda: labels(got) == list(range(60)))
    assert queues[0].queued <= 1
    with pytest.raises(Exit, match="mailbox_full"):
        await stalled
    assert len(warnings_of(world, "has stopped reading")) == 1


@story
async def test_publishers_go_on_when_a_full_listener_leaves_its_block(world):
    camera, web = await pair(world)

    async def leave():
        async with web.node.pubsub.listen("prices"):
            await asyncio.sleep(4)

    web.run(leave)
    await asyncio.sleep(1)
    began = world.now
    await camera.run(publish, camera, range(60), SIZE)
    assert 2.9 < world.now - began < 4


@pytest.mark.parametrize("service", [lambda node: node.gossip, lambda node: node.pubsub.phoenix("Shop.PubSub")])
@pytest.mark.parametrize(
    ("count", "pause_s", "warning"),
    [(FITTING - 2, 100, None), (FITTING + 10, 1, None), (FITTING + 10, 100, "has stopped"), (99, 1, "too slowly")],
)
@story
async def test_a_listener_whose_publishers_never_wait_gets_all_or_ends(world, service, count, pause_s, warning):
    camera, web = await pair(world)
    queues = []

    async def read():
        async with service(web.node).listen("prices") as messages:
            queues.append(messages.process)
            await asyncio.sleep(pause_s)
            for _ in range(count):
                await anext(messages)
                await asyncio.sleep(1)

    camera.run(service, camera.node)
    reading = web.run(read)
    await asyncio.sleep(1)
    for _ in range(count):
        camera.run(service(camera.node).broadcast, "prices", bytes(SIZE))
        await asyncio.sleep(0.05)
        assert queues[0].queued <= 2 * FITTING + 1
    if warning is None:
        await reading
    else:
        with pytest.raises(Exit, match="mailbox_full"):
            await reading
        assert len(warnings_of(world, warning)) == 1
