"""A member sends hostile messages on every protocol. No node crashes, nothing grows, and the others are unharmed."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from barrel_p2p import Node, receive, spawn
from barrel_p2p.testing import Scenario, SimulationFailed, load, run
from barrel_p2p.testing.cluster import Cluster
from barrel_p2p.testing.growth import MARGIN, Growth, tables
from barrel_p2p.testing.malice import Siege
from barrel_p2p.testing.nodes import Nodes
from barrel_p2p.testing.scenario import Broadcasts

QUIET = 240.0  # seconds until the nodes agree about all that was sent


def minutes(number: int, *, per_minute: float = 600.0) -> Scenario:
    """The standard scenario, smaller, shorter and at a higher rate."""
    plan = load("malicious")
    assert plan.malicious is not None
    return dataclasses.replace(
        plan,
        nodes=7,
        duration=QUIET + number * 60,
        quiet=QUIET,
        malicious=dataclasses.replace(plan.malicious, per_minute=per_minute),
        broadcasts=(Broadcasts(label="honest", at=10.0, count=3 * number, every=20.0),),
    )


@pytest.mark.slow
def test_a_malicious_member_harms_nobody() -> None:
    """The checkers run all the time. A broken promise fails the test. ``make sim-long`` simulates a day."""
    report = run(minutes(3, per_minute=1500), seed=3)
    [honest] = report.broadcasts
    assert honest.complete == honest.count == 9
    assert report.hostile == 3 * 1500
    # Honest nodes refuse its messages, and its tables get full. Otherwise the test would prove nothing.
    reasons = ("future", "bad_stamp", "bad_dots", "bad_shape", "bad_key", "own_entry", "bad_digest")
    dropped = ("claimed sender is not the peer", "not an envelope", "unknown message", "wrong number of fields")
    full = ("full", "too_many", "share_full")  # of maps, leases and services
    for reason in (*reasons, *dropped, *full, "no term"):
        assert report.refused[reason], reason


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_malicious_member_causes_the_rare_refusals_with_any_seed(seed: int) -> None:
    plan = dataclasses.replace(minutes(1, per_minute=1), nodes=3, duration=65.0, quiet=60.0, broadcasts=())
    assert run(plan, seed=seed).refused.keys() >= {"share_full", "too_many", "bad_shape", "bad_dots", "bad_stamp"}


@pytest.mark.costly
@pytest.mark.slow
def test_a_node_beside_a_malicious_member_finds_other_neighbours() -> None:
    """With three neighbours each, a node may be left with no other neighbour than the malicious member."""
    plan = minutes(2)
    run(dataclasses.replace(plan, membership=dataclasses.replace(plan.membership, active_size=3)), seed=1)


@pytest.mark.slow
def test_a_node_that_crashes_is_found_and_can_be_seen_again(monkeypatch: pytest.MonkeyPatch) -> None:
    def crash(*_: object, **__: object) -> None:
        raise KeyError("nobody@nowhere")

    monkeypatch.setattr("barrel_p2p.overlay.hyparview.machine.HyParView._exchange", crash)
    with pytest.raises(SimulationFailed, match=r"KeyError.*crash, test_malicious.py.*barrel sim malicious --seed 3"):
        run(minutes(1), seed=3)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, 2])  # with a third of all seeds, the besiegers isolate some other node
def test_five_members_do_not_cut_a_node_off(seed: int) -> None:
    """They want all places of its active view, and pass on no broadcast. It still gets each one."""
    plan = load("siege")
    [broadcasts] = plan.broadcasts
    report = run(
        dataclasses.replace(plan, duration=180.0, broadcasts=(dataclasses.replace(broadcasts, count=30),)), seed=seed
    )
    assert [group.complete for group in report.broadcasts] == [30]


@pytest.mark.costly
@pytest.mark.slow
def test_a_besieged_node_keeps_honest_neighbours_although_its_neighbours_restart() -> None:
    plan = load("siege")
    cluster: Cluster[Any] = Cluster(plan, 1)
    for number in range(plan.nodes):
        cluster.clock.at(number * 100, cluster.start, f"n{number}@sim", "n0@sim" if number else None)
    cluster.clock.run(120_000)
    siege = Siege(cluster, cluster.live[-5:], per_minute=120)
    besieged = cluster.members[siege.victim]
    honest = 0
    for minute in range(20):
        for _ in range(10):
            cluster.clock.run(cluster.clock.ms + 6000)
            honest += sum(not cluster.members[peer].malicious for peer in besieged.hyparview.active)
        neighbour = next((peer for peer in besieged.hyparview.active if not cluster.members[peer].malicious), None)
        if neighbour is not None:
            cluster.crash(cluster.members[neighbour])
            cluster.start(neighbour, f"n{minute + 1}@sim" if neighbour != f"n{minute + 1}@sim" else "n0@sim")
    assert honest >= 200, f"{honest} of 1,000 places"


# --- the walk over tables ---------------------------------------------------------------------------------------------


def test_tables_are_found_by_walking_and_one_that_grows_is_told() -> None:
    growth = Growth()
    growing: list[int] = []
    for _ in range(4):
        growth.sample([{"machine": {"left": growing, "right": {"one": [1, 2]}}}])
        growing += range(60)
    assert dict(tables({"machine": {"left": [1]}})) == {"machine": 1, "machine[left]": 1}
    assert growth.grown({}, first=1) == ["machine[left] grew from 0 to 180 entries"]
    assert growth.grown({"machine[left]": 100}, first=1) == []
    assert growth.beyond({"machine[left]": 100}) == ["machine[left] has 180 entries, and its bound is 100"]


@pytest.mark.slow
def test_all_tables_with_a_bound_exist() -> None:
    """The bound of a renamed table would have no effect."""

    async def remove_a_key(node):  # Some tables begin with the first tombstone.
        shared = node.maps.open("shared")
        shared["gone"] = 1
        del shared["gone"]

    cluster = Nodes(minutes(1), 1)
    with cluster.running():
        for number in range(4):
            cluster.start(f"n{number}@sim")
        cluster.users.use(30_000)
        cluster.clock.run(30_000)
        member = cluster.members["n0@sim"]
        member.run(remove_a_key, member.node)
        cluster.clock.run(30_100)
        cluster.measure()
    found = cluster.growth.samples[-1]
    ends = [end.removesuffix("[]") for end in cluster.bounds()]  # An empty table has no inner ones.
    missing = [end for end in ends if not any(path.endswith(end) for path in found)]
    assert [end for end in missing if not end.endswith("[].queue")] == []


@pytest.mark.slow
def test_all_tables_that_grow_with_shared_data_have_a_bound() -> None:
    """Else only a long scenario would report such a table, as a leak."""

    def fill(node: Node) -> None:
        shared = node.maps.open("shared")
        for number in range(2 * MARGIN):
            worker = spawn(receive)
            node.registry.register(number, worker)
            shared["kept", number] = number
            shared["removed", number] = number
            del shared["removed", number]

    cluster = Nodes(minutes(1), 1)
    with cluster.running():
        writer = cluster.start("n0@sim")
        reader = cluster.start("n1@sim", writer.name)
        cluster.clock.run(30_000)
        growth = Growth()
        growth.sample([reader.tables])
        writer.run(fill, writer.node)
        cluster.clock.run(35_000)
        growth.sample([reader.tables])
    assert growth.grown({}, first=1)
    assert growth.grown(cluster.bounds(), first=1) == []
