"""Process groups over real channels: members that come and go, nodes that die, bad arguments, meshes over TCP."""

from __future__ import annotations

import asyncio
import signal
from typing import Any

import pytest

from barrel_p2p import Atom, NoProc, call, exit, is_alive, monitor, receive, self_pid, send, spawn
from barrel_p2p.membership.service import Membership
from barrel_p2p.replication.service import Replication
from harness.cluster import Cluster, ask
from harness.internals import service_of
from harness.names import NAMES
from harness.process.processes import Adder, idle
from harness.waiting import until

JOIN, LEAVE = Atom("join"), Atom("leave")


@pytest.mark.usefixtures("carrier")
async def test_members_of_all_nodes_come_and_go(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    ref, members = bob.groups.monitor("workers")
    everything, groups = bob.groups.monitor_scope()
    assert members == [] == groups
    theirs = spawn(receive, node=alice)  # ends with its first message
    alice.groups.join("workers", theirs)
    assert await receive(timeout=5) == (everything, JOIN, "workers", [theirs])
    assert await receive(timeout=5) == (ref, JOIN, "workers", [theirs])
    assert bob.groups.demonitor(everything) and not bob.groups.demonitor(everything)

    bob.groups.join(b"workers")
    bob.groups.join("workers")  # once more
    bob.groups.join(Atom("workers"), scope="other")
    assert [await receive(timeout=5) for _ in "ab"] == [(ref, JOIN, "workers", [self_pid()])] * 2
    assert bob.groups.members("workers") == [theirs, self_pid(), self_pid()]
    assert bob.groups.local_members("workers") == [self_pid(), self_pid()]
    assert bob.groups.which() == ["workers"] and bob.groups.which(scope="other") == [Atom("workers")]
    await until(
        lambda: sorted(map(repr, alice.groups.members("workers"))) == sorted(map(repr, bob.groups.members("workers")))
    )
    assert bob.groups.leave("workers") and bob.groups.leave("workers") and not bob.groups.leave("workers")
    assert [await receive(timeout=5) for _ in "ab"] == [(ref, LEAVE, "workers", [self_pid()])] * 2

    send(theirs, "end")
    assert await receive(timeout=5) == (ref, LEAVE, "workers", [theirs])
    assert bob.groups.which() == []
    await until(lambda: alice.groups.which() == [])


@pytest.mark.slow
async def test_a_process_leaves_groups_of_any_name_one_by_one_or_by_its_death(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    groups, member = list(NAMES.values()), spawn(idle, node=alice)
    refs = {group: bob.groups.monitor(group)[0] for group in groups}
    for group in groups:
        alice.groups.join(group, member)
        assert await receive(timeout=20) == (refs[group], JOIN, group, [member])
    for group in groups[::2]:
        assert alice.groups.leave(group, member)
        assert await receive(timeout=20) == (refs[group], LEAVE, group, [member])
    assert set(bob.groups.which()) == set(groups[1::2])
    exit(member, Atom("kill"))
    assert {(await receive(timeout=20))[:3] for _ in groups[1::2]} == {
        (refs[group], LEAVE, group) for group in groups[1::2]
    }
    assert alice.groups.which() == bob.groups.which() == []


async def test_wrong_arguments_say_what_is_wrong(cluster: Cluster) -> None:
    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    dead = spawn(idle)
    exit(dead, Atom("kill"))
    await until(lambda: not is_alive(dead))
    wrong: list[tuple[Any, Any, type[Exception]]] = [
        ("workers", dead, NoProc),
        ("workers", spawn(idle, node=alice), ValueError),
        ("workers", "pid", TypeError),
        ("x" * 4000, None, ValueError),
        (object(), None, ValueError),
    ]
    for group, pid, error in wrong:
        with pytest.raises(error):
            bob.groups.join(group, pid)
    with pytest.raises(ValueError, match="only alice@"):
        bob.groups.leave("workers", wrong[1][1])
    assert bob.groups.which() == []


@pytest.mark.slow
async def test_the_members_of_a_killed_node_leave_for_good(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob", lease_ms=2000)
    victim = await cluster.member("victim", lease_ms=2000, contact_nodes=[alice.name])
    ref, _ = bob.groups.monitor(NAMES["nested"])
    former = await ask(bob, victim.name, "join_group", NAMES["nested"])
    assert await receive(timeout=5) == (ref, JOIN, NAMES["nested"], [former])
    victim.signal(signal.SIGKILL)
    assert await receive(timeout=10) == (ref, LEAVE, NAMES["nested"], [former]), "its lease has ended"
    again = await cluster.member("victim", lease_ms=2000, contact_nodes=[alice.name])
    await until(lambda: again.name in bob.members())
    present = await ask(bob, again.name, "join_group", NAMES["nested"])
    assert await receive(timeout=5) == (ref, JOIN, NAMES["nested"], [present]), "the former process did not come back"


async def test_a_node_that_stops_lets_its_processes_leave_and_finishes_their_calls(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    server = await Adder.start(1, node=alice)
    alice.groups.join("adders", server)
    await until(lambda: bob.groups.members("adders") == [server])
    ref, end = bob.groups.monitor("adders")[0], monitor(server)
    stop = asyncio.create_task(alice.stop())
    assert await call(server, 2) == 3
    assert await receive(timeout=5) == (ref, LEAVE, "adders", [server])
    assert (await receive(timeout=5))[:2] == (Atom("DOWN"), end)
    await stop


async def test_published_nodes_over_tcp_need_no_overlay(cluster: Cluster, epmd: Any) -> None:
    """They are a mesh, as Erlang nodes are, and speak ``pg`` with each other."""

    options: dict[str, Any] = {"proto_dist": "inet_tcp", "epmd_port": epmd.port, "published": True}
    alice, bob = [await cluster.node(name, **options) for name in ("alice", "bob")]
    member = spawn(receive, node=alice)
    alice.groups.join(NAMES["uuid"], member)
    await bob.connect(alice.name)
    await until(lambda: bob.groups.members(NAMES["uuid"]) == [member])
    await bob.join(alice.name)  # both ways tell the same now
    await until(
        lambda: (
            service_of(bob, Membership).table.alive(alice.name)
            and service_of(bob, Replication).sizes["barrel_p2p_groups"] == 1
        )
    )
    assert bob.groups.members(NAMES["uuid"]) == [member]
    send(member, "end")
    await until(lambda: bob.groups.members(NAMES["uuid"]) == [])
