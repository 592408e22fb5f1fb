"""What a simulated node gets instead of the randomness, clock, disk and network of a real machine."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from random import Random
from typing import Any

from barrel_p2p.disk.directory import DataDir
from barrel_p2p.disk.disk import Disk
from barrel_p2p.distribution.connect.carrier import Carrier
from barrel_p2p.support.clock import Calendar
from barrel_p2p.term.types import Atom, Reference
from barrel_p2p.testing.world.carrier import SimulatedCarrier
from barrel_p2p.testing.world.disk import Drive, SimulatedDisk
from barrel_p2p.testing.world.links import Links


class SimulatedEnvironment:
    """The ``Environment`` of one incarnation of a node."""

    def __init__(self, links: Links, drive: Drive, rng: Random, wall_ms: Callable[[], int]) -> None:
        self.rng = rng
        self._links = links
        self._drive = drive
        self.wall_ms = wall_ms
        self._carrier: SimulatedCarrier | None = None

    def calendar(self) -> Calendar:
        return Calendar(asyncio.get_running_loop(), self.wall_ms)

    def is_first_voter(self, name: Atom) -> bool:
        return False

    def references(self, model: Reference) -> Callable[[], Reference]:
        node, creation, bits = model.node, model.creation, self.rng.getrandbits
        return lambda: Reference(node, creation, (bits(16), bits(32), bits(32)))

    async def disk(self, data_dir: DataDir, stack: AsyncExitStack) -> Disk:
        return SimulatedDisk(self._drive)

    def carrier(self, *args: Any) -> Carrier:
        self._carrier = SimulatedCarrier(self._links, self.rng, self.wall_ms, *args)
        return self._carrier

    def release(self) -> None:
        """Close the sockets and files, as an operating system does for a process that has ended."""
        self._drive.close_files()
        if self._carrier is not None:
            self._carrier.vanish()
