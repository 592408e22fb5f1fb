"""A record tells a member that has stopped from one that has failed. All times are simulated."""

import asyncio

import pytest

from barrel_p2p import send
from barrel_p2p.membership.peer import State
from barrel_p2p.membership.service import Membership
from barrel_p2p.membership.stop_notices import ROUND_S, SEARCH_S
from barrel_p2p.testing.scenario import Network
from barrel_p2p.testing.world import World
from harness.internals import service_of
from harness.logs import warnings_of
from harness.samples import seeds
from harness.stories import story

pytestmark = pytest.mark.slow

LEASE_S = 10


def states_seen(observer, host):
    """A list that gets each further state of ``host`` in the observer's record."""
    states = []

    def note(change):
        if change.node == host.name and change.before.state is not change.after.state:
            states.append(change.after.state)

    service_of(observer.node, Membership).watch(note)
    return states


@pytest.mark.parametrize("seed", seeds(1, first=2, for_release=20))
def test_the_members_that_stay_get_all_stop_notices_of_a_scale_down(seed):
    async def scale_down(world):
        hosts = await world.cluster(16)
        await asyncio.sleep(3)
        leaving = world.rng.sample(hosts[1:], 12)
        seen = [states_seen(observer, host) for observer in hosts if observer not in leaving for host in leaving]
        await asyncio.gather(*(host.stop() for host in leaving))
        await world.until(lambda: all(seen))
        assert all(states == [State.ENDED] for states in seen)

    World(seed, network=Network(latency_ms=(10.0, 50.0))).play(scale_down)


@story
async def test_a_cluster_that_stops_as_a_whole_waits_for_nobody(world):
    hosts = await world.cluster(9)
    for host in hosts[1:]:  # The sender waits for its last messages, while the others wait for the sender.
        await hosts[0].run(send, ("nobody", host.name), "hello")
    began = world.now
    await asyncio.gather(*(host.stop() for host in hosts))
    assert world.now - began < ROUND_S


@story
async def test_only_messages_of_the_program_count_as_lost_beside_a_busy_neighbour(world):
    *_, leaving = await world.cluster(8)
    await asyncio.sleep(3)
    busy = world.hosts[leaving.node.active_view()[0]]
    busy.block(0.05)
    await leaving.stop()
    await asyncio.sleep(15)
    assert not warnings_of(world)
    await busy.run(send, ("nobody", leaving.name), "hello")
    await world.until(lambda: warnings_of(world, "queued messages lost: 1"))


@story
async def test_a_member_that_reaches_nobody_gives_up_its_stop_notice(world):
    *_, host = await world.cluster(8)
    host.unplug()
    began = world.now
    await host.stop()
    assert world.now - began < 2 * SEARCH_S


@story
async def test_an_observer_that_was_cut_off_revives_nobody_and_learns_who_has_stopped(world):
    _, living, observer, killed, stopped = await world.cluster(5)
    await asyncio.sleep(5)
    seen = [states_seen(observer, host) for host in (living, killed, stopped)]
    observer.unplug()
    await asyncio.sleep(3)
    killed.kill()
    await stopped.stop()
    await asyncio.sleep(2 * LEASE_S)
    observer.plug_in()
    await asyncio.sleep(2 * LEASE_S)
    assert seen == [[State.DEAD, State.ALIVE], [State.DEAD], [State.DEAD, State.ENDED]]


@story
async def test_a_stop_notice_counts_at_once_after_a_pause_of_the_observer(world):
    observer, host = await world.cluster(2)
    seen = states_seen(observer, host)
    observer.block(7)
    await asyncio.sleep(8)
    await host.restart()
    await asyncio.sleep(LEASE_S)
    assert (seen[0], seen[-1]) == (State.ENDED, State.ALIVE)
