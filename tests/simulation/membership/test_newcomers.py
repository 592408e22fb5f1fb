"""A node is ready before it knows all members. Its first operation still respects those beyond its contact."""

import asyncio

import pytest

from barrel_p2p import CallTimeout, GenServer, call, self_pid, spawn, via
from harness.stories import story


class Echo(GenServer):
    async def handle_call(self, request, from_):
        return request


async def own_everything(node):
    node.maps.open("settings")["mode"] = "on"
    node.registry.register("echo", await Echo.start())
    await node.global_.register_name("boss", self_pid())
    async with node.election.lock("printer", quorum=2):
        await asyncio.Future()


async def register_taken_name(node):
    assert not await node.global_.register_name("boss", self_pid())


async def sync_names(node):
    await node.global_.sync()
    assert node.global_.whereis_name("boss") is not None


async def read_map(node):
    settings = node.maps.open("settings")
    await settings.synced()
    assert settings["mode"] == "on"


async def call_pool(node):
    assert await call(via("pool", "echo"), "hello") == "hello"


async def take_held_lock(node):
    with pytest.raises(CallTimeout):
        async with node.election.lock("printer", quorum=3, timeout=15):
            pass


@pytest.mark.slow
@story
async def test_a_young_contact_hides_nothing_from_a_newcomer(world):
    contact, owner, _ = await world.cluster(3)
    await owner.run(spawn, own_everything, owner.node)
    await asyncio.sleep(15)
    for operation in (register_taken_name, sync_names, read_map, call_pool, take_held_lock):
        await contact.restart()
        await asyncio.sleep(5)
        newcomer = await world.start(operation.__name__, operation, contact_nodes=[contact.name])
        await newcomer.stop()
