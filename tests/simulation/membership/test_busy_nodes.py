"""The rules for nodes that work hard, one at a time. ``tests/workloads`` has whole clusters."""

import asyncio

import pytest

from barrel_p2p import receive, spawn
from barrel_p2p.membership.peer import State
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.testing.world import World
from harness.internals import kernel_of, service_of
from harness.logs import warnings_of
from harness.samples import seeds
from harness.stories import story


async def run_jobs(host, job_s, count):
    for _ in range(count):
        host.block(job_s)
        await asyncio.sleep(job_s + 0.01)


def links_among(hosts):
    names = {host.name for host in hosts}
    return {frozenset((host.name, peer)) for host in hosts for peer in host.node.active_view() if peer in names}


def has_chosen_a_neighbour(host):
    """Until then a node insists on one, which may cut a link whether or not anybody pauses."""
    machine = service_of(host.node, Overlay)._machine
    return any(machine._channels[peer].chosen for peer in machine.active)


async def pause_and_hang(world):
    """Nodes with room may add links at any time."""
    hosts = await world.cluster(7, active_size=3)
    await asyncio.sleep(40 + 10 * world.rng.random())
    await world.until(lambda: all(map(has_chosen_a_neighbour, hosts)), 600)
    busy = world.rng.choice(hosts)
    others = [host for host in hosts if host is not busy]
    before = links_among(others)
    busy.block(7.9)
    await asyncio.sleep(7.8)
    assert before <= links_among(others)
    await asyncio.sleep(10)
    assert before <= links_among(others)
    busy.block(100)
    await asyncio.sleep(20)
    assert not [host for host in others if busy.name in host.node.active_view()]
    assert all(busy.name in line.text for line in warnings_of(world) if "counts as dead" in line.text)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, first=6, for_release=40))
def test_a_pause_cuts_no_link_between_other_nodes_and_a_hang_ends_no_other_lease(seed):
    """In the first two stories, heartbeats take a longer way around the paused node."""
    World(seed).play(pause_and_hang)


@pytest.mark.slow
@pytest.mark.parametrize("pause_at", [4, 5, 6])
@story
async def test_the_pauses_of_two_nodes_do_not_add_up(world, pause_at):
    alice, bob = await world.cluster(2)
    bob.block(7.5)
    await asyncio.sleep(pause_at)
    alice.block(4)
    await asyncio.sleep(15)
    assert not warnings_of(world)


@story
async def test_a_busy_relay_delays_heartbeats_by_one_job_and_not_by_two(world):
    alice, relay, carol = await world.cluster(3)
    world.cut(alice, carol)
    await asyncio.sleep(10)
    await run_jobs(relay, 6, 3)
    assert not [line for line in warnings_of(world) if "counts as dead" in line.text]


@story
async def test_a_busy_node_still_notices_a_death(world):
    alice, bob = await world.cluster(2)
    bob.power_off()
    await run_jobs(alice, 3, 6)
    assert alice.node.members() == [alice.name]


@pytest.mark.slow
@story
async def test_a_process_of_a_busy_node_gets_a_global_name(world):
    alice, bob, _ = await world.cluster(3)
    pid = await bob.run(spawn, receive)
    jobs = asyncio.create_task(run_jobs(bob, 4, 100))
    assert await alice.run(alice.node.global_.register_name, "scheduler", pid, timeout=60)
    jobs.cancel()


@story
async def test_global_sync_ends_if_a_lease_arrives_during_an_idle_close_that_is_called_off(world, monkeypatch):
    alice, _ = await world.cluster(2)
    carol = await world.start("carol")
    await alice.run(alice.node.connect, carol.name)
    kernel = kernel_of(alice.node)
    channel_of = type(kernel).channel

    def closing(self, peer):
        return None if self is kernel and peer == carol.name else channel_of(self, peer)

    with monkeypatch.context() as patch:
        patch.setattr(type(kernel), "channel", closing)
        await carol.run(carol.node.join, world.host("n2").name)
        await world.until(lambda: service_of(alice.node, Membership).table[carol.name].state is State.ALIVE)
    await asyncio.sleep(3)
    await alice.run(alice.node.global_.sync, timeout=5)


@story
async def test_a_client_whose_contact_was_replaced_attaches_to_another_member(world):
    old = await world.start("old")
    client = await world.client(contact_nodes=(old.name,))
    await asyncio.sleep(1)
    new = await world.start("new", contact_nodes=(old.name,))
    await asyncio.sleep(2)
    await old.stop()
    await world.until(lambda: client.node.active_view() == [new.name], 3)
