"""Twenty broadcasts a second from all sides, as when services register: how soon they reach the last node."""

from __future__ import annotations

import pytest

from barrel_p2p.testing import run
from barrel_p2p.testing.scenario import Broadcasts, JoinPlan, Network, Scenario

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("latency_ms", "median", "p99"),
    [((1.0, 2.0), 0.02, 0.05), ((10.0, 50.0), 0.3, 1.5)],  # between sites, the wait for a payload is up to a second
    ids=["one site", "several sites"],
)
def test_frequent_broadcasts_reach_all_nodes_soon(latency_ms: tuple[float, float], median: float, p99: float) -> None:
    """They cross, and must not destroy the tree. A node that waited a second for each hole got most of them late."""
    outcomes = []
    for seed in (1, 2, 3):
        scenario = Scenario(
            name="frequent",
            nodes=20,
            seed=seed,
            duration=31.0,  # a broadcast counts after 20 s
            join=JoinPlan(within=2.0, settle=5.0),
            network=Network(latency_ms=latency_ms, jitter_ms=latency_ms[1] / 10),
            broadcasts=(Broadcasts(count=200, every=0.05),),
            quiet=0.0,
        )
        outcomes += run(scenario).outcomes
    assert all(outcome.reliability == 1.0 for outcome in outcomes)
    seconds = sorted(outcome.seconds for outcome in outcomes)
    assert seconds[len(seconds) // 2] < median
    assert seconds[len(seconds) * 99 // 100] < p99
    assert sum(outcome.redundancy for outcome in outcomes) / len(outcomes) < 1.0  # flooding: 3
