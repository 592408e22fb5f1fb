"""``TEST_SHIFT=3`` gives every simulated world another seed, also where a test names its own.

Keys are placed by the names of nodes, which no seed changes. So the hosts get other addresses too. The same shift gives
the same runs, and ``shift_sweep.py`` runs a range of shifts.
"""

from __future__ import annotations

import os
from typing import Any

from barrel_p2p.testing.cluster import Cluster
from barrel_p2p.testing.scenario import Scenario
from barrel_p2p.testing.world import World

SHIFT = int(os.environ.get("TEST_SHIFT", "0"))
SEEDS_PER_SHIFT = 1_000_000  # more than any test counts through


def shifted(seed: int) -> int:
    """The seed that a world takes in place of this one."""
    return seed + SHIFT * SEEDS_PER_SHIFT


def shift_worlds() -> None:
    """Shift the library's two simulators in this process. The models of the tests call ``shifted`` themselves."""
    if not SHIFT:
        return
    init_world = World.__init__
    init_cluster = Cluster.__init__

    def shifted_world(world: World, seed: int = 1, **options: Any) -> None:
        init_world(world, shifted(seed), **options)
        world._subnet = f"10.{SHIFT % 256}"

    def shifted_cluster(cluster: Cluster[Any], scenario: Scenario, seed: int, *args: Any, **options: Any) -> None:
        init_cluster(cluster, scenario, shifted(seed), *args, **options)

    World.__init__ = shifted_world
    Cluster.__init__ = shifted_cluster
