"""Plays episodes, and checks the cluster after each."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from barrel_p2p.testing.world import World
from harness.deployments.fleet import NEVER_S, Fleet
from harness.deployments.program import COUNTERS, MAPS

SLOW_S = 20  # The manual promises equal tables within seconds.

Episode = Callable[[Fleet], Awaitable[None]]


async def faults_of(world: World, size: int, episodes: Sequence[Episode]) -> dict[str, str]:
    """Return an example of each kind of fault that a cluster of ``size`` members shows."""
    fleet = Fleet(world, size)
    for host in fleet.members:
        await fleet.launch(host)
    await asyncio.sleep(15)
    idle_bytes = await _idle_bytes(fleet)
    for episode in episodes:
        await _play(fleet, episode)
        await _settle(fleet)
        _check(fleet)
    await _check_next_day(fleet, idle_bytes)
    return fleet.ledger.faults


async def _play(fleet: Fleet, episode: Episode) -> None:
    fleet.ledger.episodes.append(episode.__name__)
    fleet.ledger.healthy = {run.number for run in fleet.runs.values()}
    fleet.ledger.broadcasts.clear()
    fleet.ledger.has_straggler = False
    fleet.pause_s = fleet.rng.choice([0.2, 0.5, 3])
    work = asyncio.create_task(fleet.work())
    await asyncio.sleep(5)
    await episode(fleet)
    await fleet.sleep_any(0, 2)
    work.cancel()


async def _settle(fleet: Fleet) -> None:
    """Wait until all copies are equal. A counter has no digests, so it may need some rounds of anti-entropy."""
    for seconds in range(NEVER_S):
        await asyncio.sleep(1)
        differing = _differing(fleet)
        if not differing:
            break
        if seconds >= SLOW_S and not differing.issubset(COUNTERS):
            fleet.ledger.report("slow convergence", str(sorted(differing)))
    else:
        fleet.ledger.report("no convergence", str(sorted(differing)))
    await asyncio.sleep(3)  # for the last broadcasts


def _differing(fleet: Fleet) -> set[str]:
    runs = fleet.runs.values()
    expected: dict[str, Any] = {
        "registry": {(name, run.node.name) for run in runs for name in run.sessions},
        "group": Counter(pid for run in runs for pid in run.sessions.values()),
    }
    differing = set()
    for run in runs:
        copies = run.tables() | {name: counter.state for name, counter in run.counters.items()}
        for name, copy in copies.items():
            if copy != expected.setdefault(name, copy):
                differing.add(name)
    return differing


def _check(fleet: Fleet) -> None:
    ledger = fleet.ledger
    for run in fleet.runs.values():
        ledger.check_broadcasts(run.node.name, run.number)
        for name, copy in run.tables().items():
            if run.told[name] != copy:
                ledger.report("wrong events", f"of {name} on {run.node.name}")
    witness = next(run for host, run in fleet.runs.items() if host in fleet.with_rare)
    for name in MAPS:
        ledger.check_map(name, witness.maps[name])
    for name in COUNTERS:
        ledger.check_counter(name, witness.counters[name].state)


async def _check_next_day(fleet: Fleet, idle_bytes: float) -> None:
    """The cluster has kept its data, and no longer pays for its past."""
    fleet.ledger.episodes.append("a day")
    await fleet.skip_hours(25)
    await asyncio.sleep(60)
    for run in fleet.runs.values():
        if any(copy.statistics().tombstones for copy in run.maps.values()):
            fleet.ledger.report("lasting tombstones", f"on {run.node.name}")
    ratio = await _idle_bytes(fleet) / idle_bytes
    if ratio > 3:
        fleet.ledger.report("lasting traffic", f"{ratio:.1f} times that of the start")
    _check(fleet)


async def _idle_bytes(fleet: Fleet) -> float:
    """The traffic of one period of anti-entropy, per pair of nodes."""
    sizes = []
    fleet.world.links.tap = lambda sender, receiver, data: sizes.append(len(data))
    await asyncio.sleep(30)
    fleet.world.links.tap = None
    return sum(sizes) / len(fleet.runs) ** 2
