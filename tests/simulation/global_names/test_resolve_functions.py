"""A function as ``resolve`` runs once for a clash, and all nodes agree afterwards."""

import asyncio
from functools import partial, wraps

import pytest

from barrel_p2p import is_alive, spawn
from harness.process.processes import idle
from harness.stories import story


@pytest.mark.slow
@pytest.mark.parametrize("meeting", ["connect", "join", "heal"])
@pytest.mark.parametrize("outcome", ["own", "other", "none", "nonsense", "crash", "hang"])
@story
async def test_a_function_settles_a_clash_once(world, meeting, outcome):
    calls = []

    async def resolve(name, pid, other):
        calls.append((name, pid, other))
        await asyncio.sleep(1000 if outcome == "hang" else world.rng.choice([0, 0.01, 2]))
        return {"own": pid, "other": other, "none": None, "nonsense": 7}[outcome]

    hosts = first, second = await world.start("first"), await world.start("second")
    if meeting == "heal":
        await second.run(second.node.join, first.name)
        await asyncio.sleep(1)
        world.cut(first, second)
        await asyncio.sleep(15)
    pids = [await host.run(spawn, idle) for host in hosts]
    for host, pid in zip(hosts, pids, strict=True):
        assert await host.run(host.node.global_.register_name, "boss", pid, resolve)
        assert not await host.run(host.node.global_.register_name, "boss", pid, print), "the first function stays"
    world.heal()
    if meeting != "heal":
        await second.run(getattr(second.node, meeting), first.name)
    await asyncio.sleep(20)

    assert calls == [("boss", *pids)]
    winner = {"own": pids[0], "other": pids[1]}.get(outcome)
    for host, pid in zip(hosts, pids, strict=True):
        assert await host.run(host.node.global_.whereis_name, "boss") == winner
        assert await host.run(is_alive, pid)


@story
async def test_a_function_for_a_process_of_another_node_is_refused(world):
    here, there = await world.cluster(2)
    with pytest.raises(TypeError, match="on its own node"):
        await here.run(here.node.global_.register_name, "boss", await there.run(spawn, idle), print)


def takes_two(pid, other):
    return pid


async def takes_four(name, pid, other, rank):
    return pid


@pytest.mark.parametrize("register", ["register_name", "re_register_name"])
@story
async def test_a_function_that_cannot_take_the_arguments_is_refused_at_once(world, register):
    host = await world.start("one")
    pid = await host.run(spawn, idle)
    for function in takes_two, takes_four, lambda name, pid, *, other: pid:
        with pytest.raises(TypeError, match=r"must take \(name, pid, other\)"):
            await host.run(getattr(host.node.global_, register), "boss", pid, function)
    assert host.node.global_.registered_names() == []


@story
async def test_a_function_that_may_take_the_arguments_is_accepted(world):
    @wraps(takes_two)
    def without_name(name, pid, other):
        return takes_two(pid, other)

    host = await world.start("one")
    for name, function in enumerate([without_name, partial(takes_four, rank=1), max]):  # ``max`` has no signature.
        assert await host.run(host.node.global_.register_name, name, await host.run(spawn, idle), function)
