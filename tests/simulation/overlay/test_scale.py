"""A thousand nodes: the shape of the overlay, mass crashes, and the broadcast tree.

``python -m benchmarks overlay`` has ten thousand.
"""

from __future__ import annotations

from statistics import mean, median

import pytest

from barrel_p2p.testing import run
from barrel_p2p.testing.scenario import Broadcasts, Fault, JoinPlan, Scenario

pytestmark = [pytest.mark.slow, pytest.mark.large]


def test_a_thousand_nodes_joined_through_one_contact_are_a_random_graph() -> None:
    report = run("join")
    shape = report.phases["ready"]
    assert (shape.nodes, shape.component, shape.one_sided) == (1000, 1.0, 0)
    assert shape.in_degree.get(5, 0) >= 900
    assert max(shape.in_degree) == 5
    assert min(shape.in_degree) >= 1
    assert shape.clustering < 0.01  # that of a random graph: 0.004
    assert shape.path < 5.0  # of a random one: 4.7
    warm_up, quiet = report.broadcasts
    assert warm_up.complete == warm_up.count
    assert quiet.complete == quiet.count
    assert quiet.redundancy < 0.2  # one of the twenty may be flooded, which costs 3
    assert median(outcome.redundancy for outcome in report.outcomes) < 0.02
    assert quiet.seconds < 0.5


def test_eight_of_ten_crash_and_the_others_heal() -> None:
    report = run("crash")
    groups = {group.label: group for group in report.broadcasts}
    assert groups["before"].reliability == 1.0
    assert groups["unnoticed"].reliability < 0.5  # the crash is real
    assert groups["healed"].reliability >= 0.99
    assert groups["plumtree"].reliability >= 0.99


def test_broadcasts_reach_everybody_while_a_fifth_of_the_nodes_changes_every_minute() -> None:
    report = run("churn", nodes=300)
    groups = {group.label: group for group in report.broadcasts}
    assert groups["stable"].redundancy < 0.2
    assert groups["churn"].reliability > 0.999
    assert groups["churn"].redundancy < 1.0  # flooding: 3
    assert groups["after"].complete == groups["after"].count


def test_the_tree_is_shallow_again_after_churn() -> None:
    churn = Fault(kind="churn", at=10.0, lasts=60.0, share=0.5)
    broadcasts = Broadcasts(count=200, every=1.0)
    join = JoinPlan(within=5.0, settle=20.0)
    outcomes = run(
        Scenario(name="aged", nodes=120, duration=221.0, join=join, faults=(churn,), broadcasts=(broadcasts,))
    ).outcomes
    young, aged = outcomes[1:10], outcomes[-20:]
    assert mean(one.last_hop for one in aged) < 1.3 * mean(one.last_hop for one in young)
    assert mean(one.redundancy for one in outcomes[100:]) < 0.15


def test_real_nodes_with_all_services_agree_after_faults() -> None:
    """A broken promise fails the test. ``make sim-long`` has 200 nodes."""
    report = run("services", nodes=11)
    faults, quiet = report.broadcasts
    assert faults.complete < faults.count
    assert quiet.complete == quiet.count
    assert report.phases["end"].nodes == 11
