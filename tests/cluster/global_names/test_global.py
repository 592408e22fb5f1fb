"""Names that all nodes share, among Python nodes, over each carrier."""

from __future__ import annotations

import asyncio
import signal
from typing import Any

import pytest

from barrel_p2p import (
    Atom,
    CallError,
    CallTimeout,
    EncodeError,
    ImproperList,
    Node,
    NoProc,
    StartError,
    call,
    exit,
    global_,
    is_alive,
    receive,
    self_pid,
    send,
    spawn,
    stop,
    whereis,
)
from barrel_p2p.global_names.events import Received
from barrel_p2p.global_names.machine import GlobalNames
from harness.cluster import Cluster
from harness.internals import runtime_of
from harness.names import NAMES
from harness.process.processes import Adder, idle
from harness.waiting import until

pytestmark = pytest.mark.usefixtures("carrier")


async def pair(cluster: Cluster) -> tuple[Node, Node]:
    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    await alice.connect(bob.name, bob.listen_address)
    await alice.global_.sync()
    await bob.global_.sync()
    return alice, bob


@pytest.mark.slow
async def test_a_name_registered_on_one_node_is_known_on_the_other(cluster: Cluster) -> None:
    alice, bob = await pair(cluster)
    assert await bob.global_.register_name("me", self_pid())
    assert alice.global_.whereis_name("me") == bob.global_.whereis_name(b"me") == self_pid() == whereis(global_("me"))
    assert alice.global_.registered_names() == ["me"]  # a str stays one among Python nodes
    other = spawn(idle)
    assert not await alice.global_.register_name("me", other)
    assert not await bob.global_.register_name("another", self_pid())  # one name for a process
    await alice.global_.re_register_name("me", other)
    assert bob.global_.whereis_name("me") == other
    await bob.global_.unregister_name("me")
    assert alice.global_.whereis_name("me") is None
    await bob.global_.unregister_name("nobody")
    with pytest.raises(NoProc):
        send(global_("me"), "hello")


@pytest.mark.slow
async def test_names_are_any_terms_and_must_be_terms(cluster: Cluster) -> None:
    alice, bob = await pair(cluster)
    pids = {}
    for name in (Atom("x"), "x", ("x", 1), ("x", 1.0), [1, [2]], {"k": [1]}, 7, None, True, *NAMES.values()):
        pids[repr(name)] = (name, spawn(idle))
        assert await alice.global_.register_name(*pids[repr(name)])
    for name, pid in pids.values():
        assert bob.global_.whereis_name(name) == pid
        await bob.global_.unregister_name(name)
        assert alice.global_.whereis_name(name) is None
    with pytest.raises(EncodeError):
        await alice.global_.register_name(object(), self_pid())


async def test_arguments_in_the_wrong_order_lock_nobody_out(cluster: Cluster) -> None:
    alice, bob = await pair(cluster)
    for register in (alice.global_.register_name, alice.global_.re_register_name):
        with pytest.raises(TypeError, match="given to a pid, not to 'leader'"):
            await register(self_pid(), "leader")  # type: ignore[arg-type]
    assert await bob.global_.register_name("leader", self_pid(), timeout=10.0)


async def test_a_server_with_a_global_name(cluster: Cluster) -> None:
    alice, bob = await pair(cluster)
    pid = await Adder.start(name=global_("counter"), node=alice)
    assert [await call(global_("counter"), 2, node=node) for node in (alice, bob)] == [2, 4]
    with pytest.raises(StartError) as taken:
        await Adder.start(name=global_("counter"), node=bob)
    assert taken.value.reason == (Atom("already_started"), pid)
    await stop(global_("counter"), node=bob)
    await until(lambda: bob.global_.whereis_name("counter") is None)
    assert alice.global_.whereis_name("counter") is None
    await Adder.start(name=global_("counter"), node=bob)


async def test_nodes_that_meet_resolve_a_clash(cluster: Cluster) -> None:
    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    boss = self_pid()

    async def tell() -> None:
        while True:
            send(boss, await receive())

    pids: dict[str, list[Any]] = {}
    for method in ("random_exit_name", "random_notify_name", "notify_all_name", "none"):
        for node in (alice, bob):
            pid = runtime_of(node).spawn(tell).pid
            pids.setdefault(method, []).append(pid)
            assert await node.global_.register_name(method, pid, resolve=method)  # type: ignore[arg-type]
    await alice.connect(bob.name, bob.listen_address)
    await alice.global_.sync()
    await bob.global_.sync()
    for node in (alice, bob):
        assert node.global_.whereis_name("random_exit_name") == pids["random_exit_name"][0]
        assert node.global_.whereis_name("random_notify_name") == pids["random_notify_name"][0]
        assert node.global_.whereis_name("notify_all_name") is node.global_.whereis_name("none") is None
    loser = pids["random_exit_name"][1]
    await until(lambda: runtime_of(bob).find(loser) is None)
    conflict = Atom("global_name_conflict")
    a, b = pids["notify_all_name"]
    told = [await receive(timeout=5) for _ in range(3)]
    for message in (
        (conflict, "random_notify_name"),
        (conflict, "notify_all_name", b),
        (conflict, "notify_all_name", a),
    ):
        assert message in told


async def test_the_names_of_a_killed_node_vanish(cluster: Cluster) -> None:
    alice, member = await cluster.node("alice"), await cluster.member("bob")
    await alice.connect(member.name)
    await alice.global_.sync()
    assert await alice.rpc(member.name, "member", "register_global", ["of_bob"])
    assert alice.global_.whereis_name("of_bob").node == member.name  # type: ignore[union-attr]
    member.signal(signal.SIGKILL)
    await until(lambda: alice.global_.whereis_name("of_bob") is None)
    assert alice.global_.nodes() == []
    assert await alice.global_.register_name("of_bob", self_pid(), timeout=5)


@pytest.mark.slow
async def test_a_node_that_dies_with_the_lock_blocks_nobody(cluster: Cluster) -> None:
    alice, member = await cluster.node("alice"), await cluster.member("bob")
    await alice.connect(member.name)
    await alice.global_.sync()
    assert await alice.rpc(member.name, "member", "take_global_lock", [alice.name])
    with pytest.raises(CallTimeout, match=f"{member.name} holds the lock"):
        await alice.global_.register_name("mine", self_pid(), timeout=2)
    member.signal(signal.SIGKILL)
    assert await alice.global_.register_name("mine", self_pid(), timeout=20)


@pytest.mark.slow
async def test_a_stopped_node_costs_time_and_no_more(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG", "barrel_p2p")  # A lost connection also ends the wait, and the log tells why it was lost.
    alice, member = await cluster.node("alice"), await cluster.member("bob")
    await alice.connect(member.name)
    await alice.global_.sync()
    assert alice.global_.nodes() == [member.name]
    member.signal(signal.SIGSTOP)
    with pytest.raises(CallTimeout, match=f"{member.name} (does not answer|holds the lock)"):
        await alice.global_.register_name("mine", self_pid(), timeout=2)
    member.signal(signal.SIGCONT)
    assert await alice.global_.register_name("mine", self_pid(), timeout=40)
    assert await alice.rpc(member.name, "member", "global_pid_of", ["mine"]) == self_pid()


async def test_many_register_at_once(cluster: Cluster) -> None:
    alice, bob = await pair(cluster)
    pids = [runtime_of(node).spawn(idle).pid for node in (alice, bob) * 50]
    asked = [node.global_.register_name(i // 4, pids[i], timeout=50) for i, node in enumerate((alice, bob) * 50)]
    done = await asyncio.gather(*asked)
    assert [sum(done[i : i + 4]) for i in range(0, 100, 4)] == [1] * 25  # of four who want a name one gets it
    for i in range(25):
        assert alice.global_.whereis_name(i) == bob.global_.whereis_name(i) is not None


async def test_users_who_wait_are_told_when_the_node_stops(cluster: Cluster) -> None:
    alice, member = await cluster.node("alice"), await cluster.member("bob")
    await alice.connect(member.name)
    await alice.global_.sync()
    assert await alice.rpc(member.name, "member", "take_global_lock", [alice.name])
    waiting = asyncio.create_task(alice.global_.register_name("mine", self_pid()))
    await asyncio.sleep(0)
    await alice.stop()
    with pytest.raises(CallError, match="stops"):
        await waiting
    with pytest.raises(CallError, match="stops"):
        await alice.global_.register_name("mine", self_pid())


@pytest.mark.slow
async def test_who_uses_no_global_names_pays_nothing_for_them(cluster: Cluster) -> None:
    alice, bob, carol = [await cluster.node(name) for name in ("alice", "bob", "carol")]
    await alice.connect(bob.name)
    await bob.connect(carol.name)
    await asyncio.sleep(0.5)
    assert alice.statistics().peers[bob.name].sent_messages == 0
    pid = spawn(idle)  # on carol
    assert await carol.global_.register_name("late", pid)
    await until(lambda: bob.global_.whereis_name("late") == pid)
    assert alice.statistics().peers[bob.name].sent_messages == 0, "bob was asked by carol, and asks nobody himself"
    assert await alice.global_.register_name("early", runtime_of(alice).spawn(idle).pid), "alice wakes, and wakes bob"
    await until(lambda: bob.global_.whereis_name("early") is not None)


@pytest.mark.slow
async def test_without_a_mesh_a_name_is_known_to_the_neighbours(cluster: Cluster) -> None:
    left, middle, right = [await cluster.node(name) for name in ("left", "middle", "right")]
    for end in (left, right):
        await middle.connect(end.name, end.listen_address)
    for node in (left, middle, right):
        await node.global_.sync()
    pid = runtime_of(left).spawn(idle).pid
    assert await left.global_.register_name(NAMES["pair"], pid)
    assert middle.global_.whereis_name(NAMES["pair"]) == pid
    assert right.global_.whereis_name(NAMES["pair"]) is None
    assert right.nodes() == [middle.name] == right.global_.nodes()
    # yet nobody near gets it as well, for the node between them could know one of the two only
    assert not await right.global_.register_name(NAMES["pair"], runtime_of(right).spawn(idle).pid)
    await right.connect(left.name, left.listen_address)
    await right.global_.sync()
    assert right.global_.whereis_name(NAMES["pair"]) == pid


@pytest.mark.slow
@pytest.mark.parametrize("names", [("a", "b", "c"), ("a", "c", "b"), ("b", "c", "a")])
async def test_the_loser_of_a_clash_is_told_though_the_winner_cannot_reach_it(
    cluster: Cluster, names: list[str]
) -> None:
    far = [Atom(f"{name}@127.0.0.1") for name in names[:2]]

    def address(peer: str, address: Any) -> Any:
        return ("127.0.0.1", 1) if peer in far else address  # nobody listens there

    nodes = [await cluster.node(name, on_address=address, setup_timeout_ms=500) for name in names[:2]]
    winner, loser, between = *nodes, await cluster.node(names[2])
    pids = {node: runtime_of(node).spawn(idle).pid for node in (winner, loser)}
    for node, pid in pids.items():
        assert await node.global_.register_name(NAMES["pair"], pid)
    for node in (winner, loser):
        await between.connect(node.name, node.listen_address)
        await between.global_.sync()
    await until(lambda: runtime_of(loser).find(pids[loser]) is None)
    assert winner.global_.whereis_name(NAMES["pair"]) == between.global_.whereis_name(NAMES["pair"]) == pids[winner]
    assert loser.name not in winner.nodes()


async def test_the_process_of_the_service_is_told_nothing_it_does_not_understand(cluster: Cluster) -> None:
    alice, bob = await pair(cluster)
    server = (Atom("global_name_server"), bob.name)
    for term in ("x", 7, (), [], (Atom("DOWN"), 1, 2, 3, 4), (Atom("EXIT"), self_pid(), "x"), {"a": {}}, (1, 2)):
        send(server, term)
    assert await call(server, Atom("get_protocol_version"), node=alice) == 8
    assert await call(server, Atom("get_known"), node=alice) == [alice.name]
    assert is_alive(self_pid())


async def test_a_forged_answer_does_not_end_a_monitor(cluster: Cluster) -> None:
    alice, bob = await pair(cluster)
    pid = runtime_of(alice).spawn(idle).pid
    assert await alice.global_.register_name(NAMES["pair"], pid)
    (monitor,) = [one for one in runtime_of(alice).peers[bob.name].watched.values() if one.reported_as == pid]
    send((Atom("global_name_server"), bob.name), (ImproperList((Atom("alias"),), monitor.ref), True))
    await bob.global_.sync()
    assert bob.global_.whereis_name(NAMES["pair"]) == pid
    exit(pid, "kill")
    await until(lambda: bob.global_.whereis_name(NAMES["pair"]) is None)


async def test_an_error_in_one_message_does_not_end_the_service(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    alice, bob = await pair(cluster)
    server = (Atom("global_name_server"), bob.name)
    monkeypatch.setattr(GlobalNames, "_received", lambda machine, message: 1 / 0)
    send(server, "x")
    assert await call(server, Atom("get_known"), node=alice) == [alice.name]
    assert await bob.global_.register_name(NAMES["pair"], self_pid())


@pytest.mark.slow
async def test_the_first_use_of_global_names_waits_for_those_of_other_nodes(cluster: Cluster) -> None:
    """Nodes of this library exchange no names before somebody uses them."""

    alice, bob, carol = [await cluster.node(name) for name in ("alice", "bob", "carol")]
    for one, other in ((alice, bob), (alice, carol), (bob, carol)):
        await one.connect(other.name, other.listen_address)
    first, second = await Adder.start(1, node=alice), await Adder.start(2, node=bob)
    assert await alice.global_.register_name("leader", first)
    assert not await bob.global_.register_name("leader", second)
    assert await call(global_("leader"), 1, node=carol) == 2


async def test_a_wrong_resolve_is_told_the_choices(cluster: Cluster) -> None:
    alice = await cluster.node("alice")
    with pytest.raises(TypeError, match=r"random_exit_name.*not 7"):
        await alice.global_.register_name("x", self_pid(), 7)
    with pytest.raises(ValueError, match=r"random_exit_name.*not 'oldest'"):
        await alice.global_.re_register_name("x", self_pid(), "oldest")
    assert await alice.global_.register_name("x", self_pid())


@pytest.mark.parametrize("carrier", ["inet_tcp"], indirect=True)
async def test_a_node_that_is_asked_to_disconnect_first_writes_what_it_has_queued(cluster: Cluster) -> None:
    """Its own report of a lost connection may be among that."""
    alice, bob = await pair(cluster)
    runtime = runtime_of(alice)
    runtime.send(None, Atom("global_name_server"), Received(bob.name, (Atom("remove_connection"), bob.name)))
    runtime.send(None, self_pid(), "report")
    assert await receive(timeout=5) == "report"
    await until(lambda: alice.nodes() == [])
