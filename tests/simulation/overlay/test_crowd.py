"""Many nodes join one contact at once. ``python -m benchmarks join`` does it with real nodes."""

from __future__ import annotations

import pytest

from barrel_p2p.testing.cluster import JOINING_MS, Cluster, Member
from barrel_p2p.testing.scenario import Scenario

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("count", [20, 100, 500])
def test_nodes_that_join_one_contact_at_once_form_one_overlay(count: int) -> None:
    cluster: Cluster[Member] = Cluster(Scenario(name="crowd", nodes=count), seed=1)
    for number in range(count):
        cluster.start(f"n{number}@sim", "n0@sim" if number else None)
    cluster.clock.run(JOINING_MS // 2)  # later, simulated users would join again
    reached = ["n0@sim"]
    for name in reached:
        reached += [peer for peer in cluster.members[name].hyparview.active if peer not in reached]
    assert len(reached) == count
