"""Whom a wave waits for, when echoes overtake each other."""

import asyncio

import pytest

from barrel_p2p import receive, spawn
from barrel_p2p.global_names.service import GlobalService
from barrel_p2p.testing.world import World
from harness.internals import service_of
from harness.stories import story


@story
async def test_a_late_echo_does_not_hide_a_client_that_a_later_wave_has_reported(world, monkeypatch):
    origin, busy = await world.cluster(2)
    client = await world.client(contact_nodes=[origin.name])
    await asyncio.sleep(3)
    waves = service_of(origin.node, GlobalService)._names._waves
    fallback_began = asyncio.Event()
    client_reported = asyncio.Event()

    async def echo(question, missing, *, outlasts_silence=False):
        if outlasts_silence:
            fallback_began.set()
            await client_reported.wait()
            return {origin.name: "free", busy.name: "free"}, {}
        if client.name in missing:
            return {client.name: "taken"}, {}
        if not fallback_began.is_set():
            return {origin.name: "free"}, {}
        client_reported.set()
        return {origin.name: "free"}, {client.name: waves._table[client.name].creation}

    monkeypatch.setattr(waves, "_send", echo)
    answers = await origin.run(waves.ask_all, "scheduler")
    assert answers == {origin.name: "free", busy.name: "free", client.name: "taken"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_of_two_clients_beside_a_busy_member_only_one_gets_a_name(seed):
    async def register(node):
        return await node.global_.register_name("scheduler", spawn(receive))

    async def race(world):
        member = await world.start("member")
        await asyncio.sleep(6)
        first = await world.client(contact_nodes=[member.name])
        await asyncio.sleep(world.rng.uniform(3, 5))
        await first.run(first.node.global_.sync)
        earlier = first.run(register, first.node)
        await asyncio.sleep(0.002)
        first.block(7)
        await asyncio.sleep(0.1)
        second = await world.client(contact_nodes=[member.name])
        later = second.run(register, second.node)
        await asyncio.sleep(world.rng.uniform(2, 4))
        member.block(4)
        return [await earlier, await later]

    assert sorted(World(seed).play(race)) == [False, True]
