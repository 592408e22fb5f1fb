"""A key of any depth either works, or is refused with a ValueError where it is given."""

import asyncio
from contextlib import suppress

import pytest

from barrel_p2p import Entity, method, spawn
from harness.waiting import until

pytestmark = pytest.mark.slow

DEPTHS = [100, 330, 490, *range(500, 516), 990, 5000]
WRAPPERS = {"list": lambda part: [part], "tuple": lambda part: (part,), "dict": lambda part: {0: part}}
either_container = pytest.mark.parametrize("wrap", WRAPPERS.values(), ids=WRAPPERS)


def nested(wrap, depth):
    value = 0
    for _ in range(depth):
        value = wrap(value)
    return value


class Box(Entity):
    kind = "box"
    fired: set = None

    async def init(self, key, state=None):
        pass

    @method
    async def later(self, depth):
        await self.save(depth)
        await self.remind_after("ring", 0, payload=depth)

    async def handle_reminder(self, name, payload):
        self.fired.add(payload)


async def accepted_by(use, wrap):
    accepted = set()
    for depth in DEPTHS:
        with suppress(ValueError):
            await use(nested(wrap, depth), depth)
            accepted.add(depth)
    assert 100 in accepted and 990 not in accepted
    return accepted


@either_container
async def test_each_reminder_that_is_accepted_fires(cluster, wrap):
    far, near = await cluster.neighbours("far", "near")
    fired = set()
    far.reminders.handle("job", lambda key, payload: fired.add(payload))
    accepted = await accepted_by(lambda key, depth: near.reminders.remind_after(("job", key), 0, depth), wrap)
    await until(lambda: fired == accepted, 60)


@either_container
async def test_each_entity_that_is_accepted_saves_rings_and_is_listed(cluster, monkeypatch, wrap):
    monkeypatch.setattr(Box, "fired", set())
    far, _ = await cluster.neighbours("far", "near")
    far.entities.register(Box)
    accepted = await accepted_by(lambda key, depth: Box.ref(key).later(depth), wrap)
    await until(lambda: Box.fired == accepted, 60)
    assert len([key async for key in far.entities.keys(Box)]) == len(accepted)


@either_container
async def test_each_name_that_is_accepted_reaches_the_other_node(cluster, wrap):
    far, near = await cluster.neighbours("far", "near")
    here, there = near.maps.open("keys"), far.maps.open("keys")
    ways = [
        (lambda key: here.__setitem__(key, 1), there.get),
        (near.registry.register, far.registry.lookup),
        (near.groups.join, far.groups.members),
        (lambda key: near.global_.register_name(key, spawn(asyncio.Event().wait)), far.global_.whereis_name),
        (lambda key: near.election.lead(key, quorum=None), far.election.leader),
        (near.placement.place, far.placement.place),
    ]
    for give, find in ways:

        async def use(key, depth, give=give):
            if asyncio.iscoroutine(result := give(key)):
                await result

        accepted = await accepted_by(use, wrap)
        await until(lambda find=find, accepted=accepted: all(find(nested(wrap, depth)) for depth in accepted), 60)


async def test_a_long_topic_is_refused(cluster):
    node = await cluster.node("one")
    node.pubsub.subscribe("t" * 4096)
    for use in node.pubsub.subscribe, lambda topic: node.pubsub.broadcast(topic, 1):
        with pytest.raises(ValueError, match="a topic takes at most 4096 bytes"):
            use("é" * 2049)
