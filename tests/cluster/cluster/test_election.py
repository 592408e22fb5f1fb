"""Elections among real nodes: who leads, who takes over, and who hears of it."""

from __future__ import annotations

import signal
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import Atom, NameTaken, Node, exit, receive, self_pid, spawn
from barrel_p2p.process.process import Process
from harness.cluster import Cluster, ask, new_cluster
from harness.internals import kernel_of, runtime_of
from harness.names import NAMES
from harness.waiting import until

EVENT, ELECTED, REVOKED = Atom("barrel_p2p_leader"), Atom("elected"), Atom("revoked")
REPORT = "nightly report"
LIMIT = 40.0  # seconds; a takeover takes a lease of 3 s and some broadcasts, on a busy machine longer


@pytest.mark.slow
async def test_after_kill_9_of_the_leader_another_one_takes_over(tmp_path: Path) -> None:
    async with new_cluster(tmp_path, limit=240) as cluster:
        alice = await cluster.node("alice", lease_ms=3000)
        members = {}
        for name in ("bob", "carol", "dave", "erin"):
            member = await cluster.member(name, lease_ms=3000, contact_nodes=[alice.name])
            members[member.name] = member
        await until(lambda: len(alice.members()) == 5, LIMIT)
        for name in members:
            await ask(alice, name, "start_candidate", "plain", None, self_pid())
            await ask(alice, name, "start_candidate", "voted", 3, self_pid())
        leaders: dict[str, Atom] = {}
        tokens: dict[str, int] = {}

        async def elected(what: str, others: set[Atom]) -> None:
            while leaders.get(what) not in others:
                node, name, news = await receive(timeout=LIMIT)
                if isinstance(news, tuple):
                    assert news[1] > tokens.get(name, 0) or name == "plain"
                    leaders[name], tokens[name] = node, news[1]

        for what in ("plain", "voted"):
            await elected(what, set(members))
        for what in ("voted", "plain"):
            victim = leaders[what]
            before = tokens[what]
            members.pop(victim).signal(signal.SIGKILL)
            for name in ("plain", "voted"):
                await elected(name, set(members))
            assert tokens[what] > before
            await until(lambda: _leads(alice, leaders), LIMIT)


def _leads(node: Node, leaders: dict[str, Atom]) -> bool:
    return all((pid := node.election.leader(name)) is not None and pid.node == at for name, at in leaders.items())


@pytest.mark.smoke("election")
async def test_a_candidate_leads_by_priority_until_it_resigns_or_dies(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    election = bob.election
    election.lead(REPORT, quorum=None)
    _, name, (kind, first) = await receive(timeout=LIMIT)
    assert (name, kind) == (REPORT, ELECTED)
    assert election.is_leader(REPORT) and election.fence(REPORT) == first and election.leader(REPORT) == self_pid()
    with pytest.raises(NameTaken):
        election.lead(b"nightly report", quorum=None)
    await until(lambda: alice.election.leader(REPORT) == self_pid())
    assert not alice.election.is_leader(REPORT) and alice.election.fence(REPORT) is None

    other = _candidate(alice, REPORT, priority=1)
    assert await receive(timeout=LIMIT) == (EVENT, REPORT, REVOKED)
    await until(lambda: alice.election.is_leader(REPORT))
    second = alice.election.fence(REPORT)
    assert second is not None and second > first and election.leader(REPORT) == other.pid
    exit(other.pid, Atom("kill"))
    _, _, (_, third) = await receive(timeout=LIMIT)
    assert third > second
    election.resign(REPORT)
    election.resign(REPORT)
    await until(lambda: alice.election.leader(REPORT) is None)
    with pytest.raises(TimeoutError):
        await receive(timeout=0)


@pytest.mark.slow
@pytest.mark.parametrize("quorum", [None, 2])
@pytest.mark.parametrize("how", ["is killed", "resigns"])
async def test_another_candidate_takes_over_under_any_name(tmp_path: Path, how: str, quorum: int | None) -> None:
    async with new_cluster(tmp_path) as cluster:
        options = {"lease_ms": 3000} if quorum else {}  # a new node doesn't vote for one lease
        alice, bob = await cluster.neighbours("alice", "bob", **options)
        names = list(NAMES.values())

        def all_led_by(node: Node, candidates: list[Process]) -> bool:
            return all(
                node.election.is_leader(name) and alice.election.leader(name) == bob.election.leader(name) == one.pid
                for name, one in zip(names, candidates, strict=True)
            )

        first = [_candidate(alice, name, quorum=quorum) for name in names]
        await until(lambda: all_led_by(alice, first), LIMIT)
        second = [_candidate(bob, name, quorum=quorum) for name in names]
        for name, leader in zip(names, first, strict=True):
            if how == "resigns":
                alice.election.resign(name)
            else:
                exit(leader.pid, Atom("kill"))
        await until(lambda: all_led_by(bob, second), LIMIT)
        assert not any(map(alice.election.is_leader, names))


def _candidate(node: Node, name: Any, **options: Any) -> Process:
    """A process of ``node`` that wants to lead."""

    async def stand() -> None:
        node.election.lead(name, **{"quorum": None, **options})
        while True:
            await receive()

    process = runtime_of(node).find(spawn(stand, node=node))
    assert process is not None
    return process


async def test_wrong_arguments_are_refused(cluster: Cluster) -> None:
    election = (await cluster.node("alice")).election
    for arguments, options in (
        ((REPORT, "high"), {}),
        ((REPORT, True), {}),
        ((REPORT,), {"quorum": 0}),
        ((REPORT,), {"quorum": 2.0}),
        ((REPORT, 1), {"quorum": 2}),
        ((object(),), {}),
        (("x" * 10_000,), {}),
    ):
        with pytest.raises(ValueError):
            election.lead(*arguments, **{"quorum": None, **options})  # type: ignore[arg-type]
    assert election.leader(REPORT) is None and election.fence(REPORT) is None


async def test_a_malformed_vote_is_counted(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    kernel_of(bob).send(alice.name, Atom("barrel_p2p_votes"), "nonsense")
    await until(lambda: alice.statistics().overlay.refused == {"barrel_p2p_votes: malformed": 1})
