"""What happens to a cluster while its programs write. Each episode ends its own faults."""

from __future__ import annotations

import asyncio

from barrel_p2p.testing.world import Host
from harness.deployments.fleet import Fleet
from harness.deployments.program import VOLATILE


async def rolling_restart(fleet: Fleet, absent: Host | None = None) -> None:
    present = [host for host in fleet.members if host is not absent]
    await _restart(fleet, fleet.rng.sample(present, min(6, len(present))))


async def _restart(fleet: Fleet, hosts: list[Host]) -> None:
    for host in hosts:
        await fleet.stop(host)
        await fleet.start(host)
        await fleet.sleep_any(0, 1, 8)


async def replacement(fleet: Fleet, absent: Host | None = None) -> None:
    pods = [host for host in fleet.members[2:] if host is not absent]
    for old in pods[:4]:
        new = fleet.new_host(f"pod{next(fleet.ledger.numbers)}")
        fleet.members.remove(old)
        fleet.members.append(new)
        if old in fleet.with_rare:
            fleet.with_rare.add(new)
        await fleet.start(new)
        await fleet.stop(old)
        await fleet.sleep_any(0, 3)


async def rollback(fleet: Fleet) -> None:
    """Some nodes run a version without ``persist`` for a while, and then find their old files."""
    hosts = fleet.rng.sample(fleet.members, 3)
    fleet.persists = False
    await _restart(fleet, hosts)
    await fleet.skip_hours(fleet.rng.choice([0, 2, 20]))
    fleet.persists = True
    await _restart(fleet, hosts)


async def clients(fleet: Fleet) -> None:
    """One client stops before it is ready, one stops afterwards, and one stays."""
    for start in (fleet.launch, fleet.start):
        host = fleet.new_client()
        await start(host)
        await fleet.act(host, 10)
        await fleet.stop(host)
    await fleet.start(fleet.new_client())


async def short_job(fleet: Fleet) -> None:
    """A member writes and stops before it has a neighbour, so only the hand-over can save its writes."""
    job = fleet.new_host(f"job{next(fleet.ledger.numbers)}")
    fleet.with_rare.add(job)
    await fleet.launch(job)
    await fleet.act(job, 40)
    await fleet.stop(job)


async def crash(fleet: Fleet) -> None:
    host = fleet.victim()
    if fleet.rng.random() < 0.5:
        fleet.kill(host)
    else:
        fleet.power_off(host)
        if fleet.rng.random() < 0.3:
            host.disk.wipe()
    await fleet.sleep_any(0.1, 3, 30)
    await fleet.start(host)


async def restore(fleet: Fleet) -> None:
    host = fleet.victim()
    backup = host.disk.backup()
    await asyncio.sleep(20)
    await fleet.skip_hours(fleet.rng.choice([0, 2]))
    await fleet.stop(host)
    host.disk.restore(backup)
    await fleet.launch(host)
    await fleet.act(host, fleet.rng.choice([0, 10]))


async def blackout(fleet: Fleet) -> None:
    fleet.ledger.healthy.clear()
    for client in [host for host in fleet.runs if host not in fleet.members]:
        await fleet.stop(client)
    is_orderly = fleet.rng.random() < 0.5
    for host in fleet.rng.sample(fleet.members, len(fleet.members)):
        if is_orderly:
            await fleet.stop(host)
        else:
            fleet.kill(host)
        await fleet.sleep_any(0, 0.5)
    for name in VOLATILE:
        fleet.ledger.lose_all(name)
    await fleet.skip_hours(fleet.rng.choice([0, 10, 60]))
    for host in fleet.rng.sample(fleet.members, len(fleet.members)):
        await fleet.launch(host)
        await fleet.sleep_any(0, 0, 3)


async def absence(fleet: Fleet) -> None:
    """One node is away for less than a day, while the others are deployed."""
    host = fleet.victim()
    if fleet.rng.random() < 0.5:
        await fleet.stop(host)
    host.unplug()
    fleet.ledger.has_straggler = host.running
    await asyncio.sleep(15)
    await fleet.skip_hours(fleet.rng.choice([0, 2, 20]))
    deploy = fleet.rng.choice([rolling_restart, replacement])
    await deploy(fleet, absent=host)
    host.plug_in()
    if not host.running:
        await fleet.start(host)


async def partition(fleet: Fleet) -> None:
    fleet.ledger.healthy.clear()
    hosts = fleet.rng.sample(list(fleet.runs), len(fleet.runs))
    cut = fleet.rng.randrange(1, len(hosts))
    fleet.world.partition(hosts[:cut], hosts[cut:], one_way=fleet.rng.random() < 0.2)
    await fleet.sleep_any(3, 15, 70)
    if fleet.rng.random() < 0.4:
        await fleet.skip_hours(fleet.rng.choice([2, 20]))
    fleet.world.heal()


async def glitch(fleet: Fleet) -> None:
    """A node is cut off or blocked for less than its lease, so it counts as healthy."""
    host = fleet.rng.choice(fleet.members)
    if fleet.rng.random() < 0.5:
        host.unplug()
    else:
        host.block(5)
    await asyncio.sleep(5)
    host.plug_in()


async def wrong_clock(fleet: Fleet) -> None:
    """One clock is wrong during a rolling restart, and is then corrected."""
    host = fleet.victim()
    seconds = fleet.rng.choice([-40, -3, 3, 40])
    fleet.ledger.skew_s += abs(seconds)
    host.jump_clock(seconds)
    await asyncio.sleep(10)
    await rolling_restart(fleet)
    host.jump_clock(-seconds)


async def slow_links(fleet: Fleet) -> None:
    """The programs write faster than one node can receive."""
    host = fleet.victim()
    links = [fleet.world.link(other, host) for other in fleet.runs if other is not host]
    for link in links:
        link.bandwidth = 3000
    fleet.pause_s = 0.03
    await asyncio.sleep(12)
    for link in links:
        link.bandwidth = None
    fleet.pause_s = 3
    await asyncio.sleep(40)  # The backlog keeps its old pace.


DEPLOYMENTS = (rolling_restart, replacement, rollback, clients, short_job, restore, blackout)
FAULTS = (crash, absence, partition, glitch, wrong_clock, slow_links)
