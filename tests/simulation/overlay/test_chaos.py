"""The overlay recovers from crashes, restarts, leaves, partitions, slow nodes and wrong clocks.

``TEST_SEEDS=1000`` runs many more schedules of the chaos.
"""

from __future__ import annotations

from random import Random

import pytest

from barrel_p2p.options import MembershipOptions
from barrel_p2p.testing import Scenario, checkers, run
from barrel_p2p.testing.cluster import Cluster
from barrel_p2p.testing.scenario import JoinPlan, Network
from harness.samples import seeds


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, for_release=10))
def test_fifty_nodes_recover_from_chaos(seed: int) -> None:
    """The checkers run all the time. A broken promise fails the test."""
    report = run("chaos", seed=seed)
    ready, end = report.phases["ready"], report.phases["end"]
    assert ready.component > 0.9  # some nodes may still look for a contact
    assert end.component == 1.0
    assert 45 <= end.nodes <= 60  # some nodes never come back, and new ones come
    chaos, quiet = report.broadcasts
    assert quiet.complete == quiet.count == 10
    assert chaos.reliability > 0.8  # up to half of the nodes are cut off for up to half a minute, again and again


@pytest.mark.costly
@pytest.mark.slow
def test_a_split_cluster_becomes_one_again() -> None:
    report = run("partition")
    parted, whole = report.broadcasts
    assert parted.reliability < 0.7
    assert whole.complete == whole.count
    assert report.phases["end"].component == 1.0


@pytest.mark.slow
def test_links_are_mended_where_messages_get_lost() -> None:
    report = run("datagrams")
    [lossy] = report.broadcasts
    assert lossy.reliability > 0.999
    assert report.phases["end"].component == 1.0
    assert report.phases["end"].one_sided <= 4


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_split_heals_although_all_nodes_but_the_contacts_were_replaced_meanwhile(seed: int) -> None:
    """A new release was rolled out on both sides, so no node has ever had a neighbour on the other side."""
    plan = Scenario(name="rollout", nodes=62, join=JoinPlan(within=30, contacts=2, configured=True))
    cluster = Cluster(plan, seed)
    clock = cluster.clock
    for number in range(plan.nodes):
        clock.at(number * 500, cluster.start, f"n{number}@sim")
    clock.run(90_000)
    assert not checkers.connected(cluster)
    cut_off: set[str] = {member.name for member in cluster.live if member.number % 2}
    cluster.cut(cut_off, one_way=False)
    clock.run(clock.ms + 400_000)
    for old in cluster.live:
        if old.name not in cluster.config.contact_nodes:
            cluster.crash(old)
            new = f"new{cluster.made}@sim"
            if old.name in cut_off:
                cut_off.add(new)
                cluster.cut(cut_off, one_way=False)
            cluster.start(new)
            clock.run(clock.ms + 3000)
    clock.run(clock.ms + 400_000)
    assert checkers.connected(cluster)
    cluster.heal()
    clock.run(clock.ms + 600_000)
    assert not checkers.connected(cluster)
    assert not checkers.symmetric(cluster)


@pytest.mark.parametrize("seed", range(30))
def test_contacts_that_start_together_become_one_cluster(seed: int) -> None:
    """Each contact joins through a random other one. Two pairs that found each other must still become one cluster."""
    plan = Scenario(
        name="contacts",
        nodes=6,
        seed=seed,
        duration=60.0,
        join=JoinPlan(within=0.1, contacts=6, settle=10.0, configured=True),
        network=Network(connect_failure=0.3),
    )
    assert run(plan).phases["end"].component == 1.0


@pytest.mark.slow
def test_the_names_of_stopped_nodes_leave_the_passive_views() -> None:
    cluster = Cluster(Scenario(name="deployments"), seed=1)
    clock = cluster.clock
    for i in range(10):
        cluster.start(f"stay{i}@sim", "stay0@sim" if i else None)
        clock.run(clock.ms + 1_000)
    for i in range(20):  # a day of deployments, one node after the other
        passing = cluster.start(f"old{i}@sim", f"stay{i % 10}@sim")
        clock.run(clock.ms + 60_000)
        cluster.leave(passing)
    clock.run(clock.ms + 1_200_000)
    known = {name for member in cluster.live for name in member.hyparview.passive}
    assert {name for name in known if not cluster.members[name].alive} == set()
    assert known  # the names of the others stay


@pytest.mark.slow
@pytest.mark.parametrize(("size", "seed"), [(3, 46), (4, 170), *((5, seed) for seed in range(10))])
def test_a_small_cluster_that_restarts_fell_apart_becomes_one_again(size: int, seed: int) -> None:
    """The first two seeds leave two halves, each with full active views. Nobody needed another neighbour."""
    rng = Random(seed)
    cluster = Cluster(Scenario(name="restarts", membership=MembershipOptions(active_size=size)), seed)
    clock = cluster.clock
    names = [f"n{i}@sim" for i in range(13)]
    members = {}
    for name in names:
        members[name] = cluster.start(name, names[0] if members else None)
        clock.run(clock.ms + 200)
    clock.run(clock.ms + 5000)
    for name in (names * 5)[:54]:
        (cluster.leave if rng.random() < 0.5 else cluster.crash)(members[name])
        clock.run(clock.ms + rng.randrange(50, 600))
        contact = rng.choice([other for other in names if other != name])
        members[name] = cluster.start(name, contact)
        clock.run(clock.ms + rng.randrange(100, 1500))
    clock.run(clock.ms + 400_000)
    assert not checkers.connected(cluster)
