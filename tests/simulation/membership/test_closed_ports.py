"""Nodes learn of a kill from the reports of a closed port, of which a machine gets only a few.

A host that starts after a kill never had a channel to the killed node, and learns of its end from a dial.
"""

import asyncio

import pytest

from barrel_p2p import NotConnected, call, entity
from barrel_p2p.membership.peer import PathState
from barrel_p2p.membership.service import Membership
from barrel_p2p.term.node_name import FINGERPRINT_DIGITS
from barrel_p2p.testing.world.links import Machine
from harness.internals import kernel_of, service_of
from harness.storage.histories import KIND, app, is_settled
from harness.stories import story


async def workers_of(world, backend, count):
    """Start clients on one machine, which know no other node than ``backend``."""
    names = (f"client-{world.rng.randbytes(FINGERPRINT_DIGITS // 2).hex()}@10.0.9.1" for _ in range(count))
    workers = [await world.start(name) for name in names]
    for worker in workers:
        await worker.run(worker.node.connect, backend.name)
    return workers


@pytest.mark.slow
@pytest.mark.parametrize(("shares", "unaware"), [(True, range(1)), (False, range(23, 32))], ids=["shared", "alone"])
@story
async def test_all_nodes_of_a_machine_notice_a_kill_because_they_share_its_reports(world, monkeypatch, shares, unaware):
    if not shares:
        monkeypatch.setattr(Machine, "post_notice", lambda *_: None)
    backend = await world.start("backend")
    workers = await workers_of(world, backend, 32)
    backend.kill()
    await asyncio.sleep(3)
    assert sum(backend.name in worker.node.nodes() for worker in workers) in unaware


@story
async def test_a_notice_closes_no_connection_that_answers(world):
    backend = await world.start("backend")
    rejected, other = await workers_of(world, backend, 2)
    channel = kernel_of(other.node).channel(backend.name)
    kernel_of(backend.node).channel(rejected.name).connection.vanish()
    backend.port.listener = None  # It sends no reset, so this is what a firewall does that rejects one path.
    world.cut(other, backend, one_way=True)
    await asyncio.sleep(5)
    assert backend.name not in rejected.node.nodes()
    assert channel.close_kind is None


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.3, 3])
@story
async def test_no_key_waits_for_the_lease_of_a_host_that_was_killed_before_a_start(world, seconds):
    steady, killed, restarted = hosts = await world.cluster(3, app)
    await world.until(lambda: is_settled(hosts))
    await steady.run(call, entity(KIND, "ann"), "tea")
    await restarted.stop()
    killed.kill()
    await asyncio.sleep(seconds)
    await restarted.start()
    await asyncio.sleep(1.5)
    await asyncio.gather(*(steady.run(call, entity(KIND, key), "tea", 1) for key in range(12)))
    assert killed.name in restarted.node.members()


@story
async def test_a_heartbeat_disproves_a_dial_to_a_wrong_port_for_good(world):
    seed, hidden = await world.cluster(2)
    world.cut(new := world.host("new"), hidden)
    await new.start(contact_nodes=[seed.name])
    await world.until(lambda: hidden.name in new.node.members())
    changes = []
    service_of(new.node, Membership).watch(changes.append)

    async def refuse(name, port):
        raise NotConnected("nobody listens on that port", "unreachable")

    new.port.listener._try = refuse
    for _ in range(15):
        assert not await new.run(new.node.ping, hidden.name)
        await asyncio.sleep(1)
    paths = [change.after.path for change in changes if change.after.path is not change.before.path]
    assert paths == [PathState.DIALLED_CLOSED, PathState.SILENT]
