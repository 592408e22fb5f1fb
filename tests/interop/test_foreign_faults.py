"""Joins, kills and pauses beside members that run the Erlang library (``tests/foreign``)."""

import signal
import socket
from contextlib import AsyncExitStack

import pytest

from barrel_p2p import Atom, Node, Pid, client, receive
from barrel_p2p.membership.erlang import disconnects
from foreign import ForeignNode
from foreign.library import REGISTRY
from foreign.work import LEADERS
from harness.async_tests import async_fixture
from harness.cluster import COOKIE, ask
from harness.distribution.beside_foreign import meet
from harness.internals import service_of
from harness.member import block
from harness.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio_loop]

VICTIM = Atom("victim@127.0.0.1")


@async_fixture
async def erlang():
    """A function that starts a member. It answers pings, and its ``address`` takes connections."""

    async def start(name, **options):
        erl = await stack.enter_async_context(ForeignNode(f"{name}@127.0.0.1", cookie=COOKIE, **options))
        erl.library.open_map("any")
        await erl.listen()
        return erl

    async with AsyncExitStack() as stack:
        yield start


@pytest.fixture
def long_erlang_leases(monkeypatch):
    """Only neighbours get the heartbeats of the imitation."""
    monkeypatch.setattr("barrel_p2p.membership.erlang.leases.TTL_MS", 60_000)


# --- joins ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("role", ["member", "client"])
async def test_a_join_through_an_erlang_node_brings_the_services_of_all_members_that_answer(
    cluster, erlang, long_erlang_leases, role, caplog
):
    bob = await cluster.node("bob")
    bob.registry.register("db")
    seed, other = await erlang("seed", member_ttl=60), await erlang("other")
    for erl in (seed, other):
        erl.library.join()
        erl.library.offer("db", erl.pid())
    seed.library.work.hear_of(Atom("silent@127.0.0.1"), other.name, bob.name)
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        peers = {seed.name: seed.address, other.name: other.address, "silent@127.0.0.1": silent.getsockname()}
        options = cluster.options("alice", contact_nodes=[seed.name], peers=peers)
        if role == "client":
            del options["data_dir"]
        async with client(**options) if role == "client" else Node("alice@127.0.0.1", **options) as node:
            if role == "member":
                await node.wait_ready()
            assert [service.node for service in node.registry.lookup("db")] == [bob.name, other.name, seed.name]
    assert "may still lack services" not in caplog.text


# --- the entries of ended runs ----------------------------------------------------------------------------------------


async def test_a_node_that_wakes_leaves_erlang_no_leader_or_service_of_a_node_that_has_stopped(cluster, erlang):
    erl = await erlang("erl")
    alice = await cluster.node("alice", peers={erl.name: erl.address})
    alice.registry.register("db")
    alice.election.lead("job", quorum=None)
    erl.library.join()
    await alice.join(erl.name)
    sleeper = await cluster.member("sleeper", contact_nodes=[alice.name], peers={erl.name: erl.address})
    await ask(alice, sleeper.name, "connect", erl.name)
    await until(lambda: sleeper.name in erl.library.neighbours)
    await until(lambda: ask(alice, sleeper.name, "service_names"))
    await until(lambda: erl.library.services() and erl.library.work.leader("job") == alice.name)

    def has_copies():
        return {name for name, _ in erl.library.copies[sleeper.name]} >= {REGISTRY, LEADERS}

    erl.library.copies[sleeper.name].clear()
    erl.library.ask_for_copies(sleeper.name)
    await until(has_copies)
    sleeper.signal(signal.SIGSTOP)
    await alice.stop()
    await until(lambda: erl.library.neighbours == [sleeper.name])
    erl.library.repeat_copies(sleeper.name)  # The sleeper would send them as it wakes, before it reads the stop notice.
    assert erl.library.services() == [("db", alice.name)]
    sleeper.signal(signal.SIGCONT)
    await until(lambda: not erl.library.services() and erl.library.work.leader("job") is None)


async def test_a_new_run_removes_the_services_of_its_former_run_that_only_erlang_knows(cluster, erlang):
    erl = await erlang("erl")
    alice = await cluster.node("alice")
    erl.library.keep_service("old", Pid(alice.name, 7, 0, 1))
    alice.registry.register("new")
    await meet(alice, erl)
    await until(lambda: erl.library.services() == [("new", alice.name)])


# --- dead channels ----------------------------------------------------------------------------------------------------


@async_fixture
async def watcher(erlang, monkeypatch, long_erlang_leases):
    monkeypatch.setattr(disconnects, "PROBE_MS", 200)
    yield await erlang("watcher", member_ttl=60)


async def become_neighbours(watcher, victim):
    await victim.dial(watcher.name, watcher.address)
    await watcher.accepted()
    watcher.library.take_as_neighbour(victim.name)


async def test_erlang_drops_the_channel_to_a_run_that_is_replaced_at_once_and_keeps_the_new_services(
    cluster, erlang, watcher, monkeypatch
):
    monkeypatch.setattr(disconnects, "PROBE_MS", 1500)  # The new run has offered its service by then.
    alice = await cluster.node("alice")
    victim = await erlang("victim")
    await meet(alice, watcher)
    await meet(alice, victim, as_neighbour=False)
    await become_neighbours(watcher, victim)

    for link in victim.links:
        link.vanish()
    victim = await erlang("victim", key=victim.key)
    victim.library.join()
    pid = victim.pid()
    victim.library.offer("db", pid)
    watcher.library.keep_service("db", pid)
    await victim.dial(alice.name, alice.listen_address)
    await until(lambda: VICTIM not in watcher.library.channels.nodes())
    await until(lambda: watcher.library.services() == [("db", VICTIM)])


async def test_erlang_drops_the_channel_to_a_killed_node_that_no_python_node_was_connected_to(
    cluster, erlang, watcher, caplog
):
    victim = await erlang("victim")
    alice = await cluster.node("alice", peers={VICTIM: victim.address})
    await meet(alice, watcher)
    await become_neighbours(watcher, victim)
    await victim.kill()
    watcher.library.tell_members(alice.name, VICTIM)
    await until(lambda: watcher.library.channels.nodes() == [alice.name])
    assert "messages lost" not in caplog.text, "the program has sent nothing"


@pytest.mark.parametrize("is_slow", [False, True])
async def test_erlang_keeps_a_channel_that_both_ends_have(cluster, erlang, watcher, is_slow):
    alice = await cluster.node("alice")
    victim = await erlang("victim")
    await meet(alice, watcher)
    await meet(alice, victim, as_neighbour=False)
    await become_neighbours(watcher, victim)
    if is_slow:
        victim.links[-1].vanish()
    await victim.dial(alice.name, alice.listen_address)  # as a new run would
    await until(lambda: watcher.library.channels.calls)
    await until(lambda: not service_of(alice, disconnects.ErlangDisconnects)._checks)
    assert VICTIM in watcher.library.channels.nodes()


# --- pauses -----------------------------------------------------------------------------------------------------------


async def test_a_node_that_blocks_beyond_its_lease_at_erlang_releases_and_acquires_its_partitions(
    cluster, erlang, monkeypatch
):
    monkeypatch.setattr("barrel_p2p.membership.service.HEARTBEAT_MS", 100)
    monkeypatch.setattr("barrel_p2p.membership.own_lease.TTL_MS", 1000)
    erl = await erlang("erl")
    alice = await cluster.node("alice")
    await meet(alice, erl)
    await until(lambda: alice.name in erl.library.work.members())
    alice.placement.subscribe()
    block(1.1)
    events = [(await receive(timeout=20))[1]]
    while events[-1][0] == "released":
        events.append((await receive(timeout=20))[1])
    assert events[-1] == ("acquired", events[0][1])
