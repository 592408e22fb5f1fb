"""Calls and casts to many nodes."""

import asyncio

import pytest

from barrel_p2p import (
    CallTimeout,
    EncodeError,
    MessageTooLarge,
    NodeDown,
    RemoteError,
    abcast,
    multi_call,
    receive,
    self_pid,
    send,
)
from harness.internals import kernel_of
from harness.stories import story


def app(node):
    def name():
        return node.name

    def tell(pid):
        send(pid, node.name)

    for function in name, tell:
        node.export(function, module="test")


@pytest.mark.slow
@story
async def test_a_dead_or_hung_node_costs_only_its_own_result(world):
    hosts = await world.cluster(9, app)
    hung, other_hung, dead, *healthy = hosts
    caller = healthy[0]
    await dead.stop()
    hung.freeze(60)
    other_hung.freeze(60)
    names = [host.name for host in hosts]
    async with asyncio.timeout(3):
        results = await caller.run(caller.node.rpc_multicall, names * 2, "test", "name", timeout=2)
    assert list(results) == names
    assert all(results[host.name] == host.name for host in healthy)
    assert isinstance(results[hung.name], CallTimeout)
    assert isinstance(results[dead.name], (NodeDown, CallTimeout))


@story
async def test_a_multicall_returns_the_faults_of_nodes_and_raises_those_of_its_caller(world):
    host, _ = await world.cluster(2, app)
    multicall = host.node.rpc_multicall
    results = await host.run(multicall, host.node.members(), "test", "missing")
    assert [type(error) for error in results.values()] == [RemoteError] * 2
    assert await host.run(multicall, [], "test", "name") == {}
    with pytest.raises(EncodeError):
        await host.run(multicall, host.node.members(), "test", "tell", [object()])
    with pytest.raises(TypeError, match="list of node names"):
        await host.run(multicall, host.name, "test", "name")


@pytest.mark.slow
@story
async def test_a_cast_reaches_every_living_member_and_its_failure_is_logged_there(world):
    dead, *hosts = await world.cluster(4, app)
    dead.kill()
    client = await world.client(app, contact_nodes=[hosts[0].name])
    names = {host.name for host in (client, *hosts)}

    async def cast_to_all():
        for name in dead.name, *sorted(names):
            client.node.rpc_cast(name, "test", "tell", [self_pid()])
            client.node.rpc_cast(name, "test", "missing")
        return {await receive(timeout=5) for _ in names}

    assert await client.run(cast_to_all) == names
    await asyncio.sleep(60)
    assert {line.node for line in world.log if "which failed" in line.text} == names
    assert not kernel_of(client.node).spawner._requests


@pytest.mark.slow
@pytest.mark.parametrize("function", [multi_call, abcast])
@story
async def test_a_client_that_takes_its_peers_for_the_cluster_is_warned_once(world, function):
    hosts = await world.cluster(6)
    client = await world.client(contact_nodes=[hosts[0].name])
    await asyncio.sleep(5)

    async def warnings_after(names):
        await client.run(function, names, "cache", "flush")
        return sum("node.members()" in line.text for line in world.log)

    assert await warnings_after(client.node.nodes()[:1]) == 0
    for _ in range(2):
        assert await warnings_after([client.name, *client.node.nodes()]) == 1


@story
async def test_a_node_with_a_lower_limit_costs_only_its_own_result(world):
    def export(node):
        node.export(len, module="test")

    caller, other = await world.cluster(2, export)
    small = await world.start("small", export, max_message=1 << 20)
    await caller.run(caller.node.connect, small.name)
    results = await caller.run(caller.node.rpc_multicall, [other.name, small.name], "test", "len", [bytes(2 << 20)])
    assert results[other.name] == 2 << 20
    assert isinstance(results[small.name], MessageTooLarge)
