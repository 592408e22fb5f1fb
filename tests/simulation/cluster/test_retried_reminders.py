"""A client retries the write of a reminder if a member's disk is slow. The reminder still fires once."""

import asyncio

import pytest

from barrel_p2p import receive, spawn
from harness.stories import story

pytestmark = pytest.mark.slow

KEY = ("invoice", 17)


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("receiver", ["function", "subscriber"])
@pytest.mark.parametrize("payloads", [["first"], ["first", "next"]])
@story
async def test_a_retry_neither_fires_again_nor_replaces_the_next_reminder(world, size, receiver, payloads):
    fired = []

    def app(node):
        async def work(key, payload):
            fired.append(payload)
            if payload != payloads[-1]:
                await node.reminders.remind_after(key, 30, "next")

        async def listen():
            node.reminders.subscribe()
            while True:
                _, key, payload, _ = await receive()
                await work(key, payload)

        if receiver == "function":
            node.reminders.handle("invoice", work)
        else:
            spawn(listen)

    members = await world.cluster(size, app)
    client = await world.client(contact_nodes=(members[0].name,))
    await asyncio.sleep(8)
    for member in members:
        member.disk.delay = 7
    await client.run(client.node.reminders.remind_after, KEY, 1, "first")
    await asyncio.sleep(45)
    assert fired == payloads


@story
async def test_a_function_runs_once_although_its_node_stops_before_the_retry(world):
    runners = []

    def app(node):
        node.reminders.handle("invoice", lambda key, payload: runners.append(node.name))

    members = await world.cluster(3, app)
    client = await world.client(contact_nodes=tuple(member.name for member in members))
    await asyncio.sleep(8)
    for member in members:
        member.disk.delay = 7
    writing = client.run(client.node.reminders.remind_after, KEY, 1)
    await world.until(lambda: runners)
    await world.hosts[runners[0]].stop()
    await writing
    await asyncio.sleep(20)
    assert len(runners) == 1
