"""What a node takes from the machine that it runs on. The simulator gives a node another environment."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Protocol

from barrel_p2p.disk.directory import DataDir
from barrel_p2p.disk.disk import Disk
from barrel_p2p.distribution.connect.carrier import Carrier
from barrel_p2p.distribution.connect.handshake_counts import HandshakeCounts
from barrel_p2p.options import Address, Options
from barrel_p2p.support.clock import Calendar
from barrel_p2p.term.types import Atom, Reference


class Environment(Protocol):
    """The randomness, the wall clock, the disk and the network of a node. Its event loop has the monotonic clock."""

    @property
    def rng(self) -> random.Random: ...

    def wall_ms(self) -> int: ...

    def calendar(self) -> Calendar: ...

    def is_first_voter(self, name: Atom) -> bool:
        """Whether a node began with its cluster and has never restarted, so that no vote from before it can hold.

        Only the test kit can know that. An empty data directory proves nothing, because disks get lost.
        """

    def references(self, model: Reference) -> Callable[[], Reference]:
        """Return a function that makes random references like ``model``."""

    async def disk(self, data_dir: DataDir, stack: AsyncExitStack) -> Disk:
        """Take hold of the data directory until ``stack`` is closed."""

    def carrier(
        self, name: Atom, options: Options, data_dir: DataDir, addresses: dict[Atom, Address], counts: HandshakeCounts
    ) -> Carrier: ...
