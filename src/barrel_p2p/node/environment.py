"""The environment of a node on a real machine."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from contextlib import AsyncExitStack

from barrel_p2p._native import ReferenceMaker
from barrel_p2p.disk.directory import DataDir
from barrel_p2p.disk.disk import Disk, LocalDisk
from barrel_p2p.distribution.connect.carrier import Carrier
from barrel_p2p.distribution.connect.handshake_counts import HandshakeCounts
from barrel_p2p.options import Address, Options
from barrel_p2p.support.clock import Calendar, wall_ms
from barrel_p2p.support.executors import in_own_thread
from barrel_p2p.term.types import Atom, Reference


class LocalEnvironment:
    """The ``Environment`` of a real node."""

    rng = random.SystemRandom()
    wall_ms = staticmethod(wall_ms)

    def calendar(self) -> Calendar:
        return Calendar(asyncio.get_running_loop(), self.wall_ms)

    def is_first_voter(self, name: Atom) -> bool:
        return False

    def references(self, model: Reference) -> Callable[[], Reference]:
        return ReferenceMaker(model)

    async def disk(self, data_dir: DataDir, stack: AsyncExitStack) -> Disk:
        stack.push_async_callback(in_own_thread, data_dir.release)
        disk = await in_own_thread(lambda: LocalDisk(data_dir.lock().path))
        stack.push_async_callback(disk.close)
        return disk

    def carrier(
        self, name: Atom, options: Options, data_dir: DataDir, addresses: dict[Atom, Address], counts: HandshakeCounts
    ) -> Carrier:
        """Import only the carrier that is used, because certificates take a fifth of the time to start a node."""
        if options.over_tcp:
            from barrel_p2p.distribution.connect.carrier_tcp import TcpCarrier

            return TcpCarrier(name, options, data_dir, addresses, counts)
        from barrel_p2p.distribution.connect.carrier_quic import QuicCarrier

        return QuicCarrier(name, options, data_dir, addresses, counts)
