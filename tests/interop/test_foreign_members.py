"""Restarts, maps and ``global`` beside a member that runs the Erlang library (``tests/foreign``)."""

import asyncio
import time
from contextlib import AsyncExitStack

import pytest

from barrel_p2p import Atom, FlushError, receive
from barrel_p2p.membership.erlang import invitations
from barrel_p2p.support.backoff import Backoff
from foreign import ForeignNode
from harness.cluster import COOKIE
from harness.distribution.beside_foreign import ERL, connect, meet
from harness.waiting import until


def now_ms():
    return time.time_ns() // 1_000_000


def pids(node, name):
    return [service.pid for service in node.registry.lookup(name)]


# --- restarts ---------------------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_a_restarted_node_does_not_revive_its_leader_even_for_a_moment(cluster, monkeypatch):
    monkeypatch.setattr("barrel_p2p.membership.erlang.leases.TTL_MS", 3000)
    alice = await cluster.node("alice", lease_ms=1000)
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        erl.library.work.lead("job", erl.pid(), 1)
        await meet(alice, erl)
        await until(lambda: alice.election.leader("job"))
        alice.election.lead("job", quorum=None)
    _, _, (_, fence) = await receive(timeout=20)

    alice.keys.unpin(ERL)
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        erl.library.work.lead("other job", erl.pid(), 1)
        await meet(alice, erl)
        await until(lambda: alice.election.leader("other job") and erl.library.work.leader("job") == alice.name)
        assert alice.election.fence("job") == fence


@pytest.mark.slow
async def test_a_restart_within_the_lease_ends_the_old_entries_and_no_others(cluster):
    alice = await cluster.node("alice")
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        await meet(alice, erl)
        reused = erl.pid()
        erl.library.offer("old", reused)
        erl.library.offer("both", erl.pid())
        erl.library.work.lead("job", reused, 1)
        await until(lambda: pids(alice, "old") and pids(alice, "both") and alice.election.leader("job"))
    await until(lambda: ERL not in alice.nodes())
    assert pids(alice, "old") == [], "a call would dial the next run"

    alice.keys.unpin(ERL)
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        erl.library.offer("both", reused)
        await meet(alice, erl)
        await until(lambda: pids(alice, "both") == [reused])
        assert pids(alice, "old") == []
        await until(lambda: alice.election.leader("job") is None and erl.library.work.leader("job") is None)


@pytest.mark.slow
async def test_a_node_that_only_reconnects_keeps_its_entries(cluster):
    alice = await cluster.node("alice")
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        pid = erl.pid()
        erl.library.offer("db", pid)
        erl.library.work.lead("job", pid, 1)
        await meet(alice, erl)
        await until(lambda: pids(alice, "db") and alice.election.leader("job"))
        erl.links[0].close()
        await erl.accepted()
        await until(lambda: pids(alice, "db") == [pid])
        assert alice.election.leader("job") == pid and erl.library.work.leader("job") == ERL


@pytest.mark.slow
async def test_an_old_candidate_that_another_erlang_node_has_kept_is_removed(cluster, monkeypatch):
    monkeypatch.setattr("barrel_p2p.membership.erlang.leases.TTL_MS", 60_000)  # only neighbours get heartbeats
    alice = await cluster.node("alice")
    async with ForeignNode(ERL, cookie=COOKIE) as erl, ForeignNode("erl2@127.0.0.1", cookie=COOKIE) as keeper:
        old = (Atom("value"), (erl.pid(), 0), {(ERL, (Atom("timestamp"), now_ms() - 1000, 0)): True})
        keeper.library.work.received("barrel_p2p_leader_replica", ("delta", ERL, {("job", ERL): old}))
        erl.library.work.lead("new job", erl.pid(), 0)
        await meet(alice, erl, as_neighbour=False)
        await until(lambda: alice.election.leader("new job"))
        await meet(alice, keeper)
        await until(lambda: keeper.library.work.leader("job") is None)
        assert alice.election.leader("job") is None


@pytest.mark.slow
async def test_a_member_with_room_becomes_a_neighbour_without_a_shuffle(cluster, monkeypatch):
    monkeypatch.setattr("harness.overlay.erlang_overlay.SHUFFLE_PERIOD", 3600)
    bob, alice = await cluster.neighbours("bob", "alice", shuffle_period_ms=3_600_000)
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        await meet(bob, erl)
        await connect(alice, erl)
        await until(lambda: ERL in alice.active_view())
        assert set(erl.library.neighbours) == {alice.name, bob.name}


@pytest.mark.slow
async def test_a_node_returns_to_the_overlay_after_its_only_neighbour_has_stopped(cluster):
    # No shuffle tells Alice of the Erlang node, as in a young cluster.
    bob, alice = await cluster.neighbours("bob", "alice", shuffle_period_ms=3_600_000)
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        theirs = erl.library.open_map("limits")
        await meet(bob, erl)
        await meet(alice, erl, as_neighbour=False)
        ours = alice.maps.open("limits")
        await ours.synced()
        await until(lambda: erl.library.refuses[alice.name])
        erl.library.refuses.clear()
        assert erl.library.neighbours == [bob.name]

        await bob.stop()
        await until(lambda: erl.library.neighbours == [])
        ours[1] = 1
        await until(lambda: erl.library.neighbours == [alice.name])
        await until(lambda: ERL in alice.members() and theirs.contents() == {1: 1})
        erl.library.offer("db", erl.pid())
        await until(lambda: pids(alice, "db"))


@pytest.mark.slow
async def test_an_isolated_node_that_refuses_is_invited_again(cluster, monkeypatch):
    monkeypatch.setattr(invitations, "RETRY", Backoff(0.05, 0.05))
    bob, alice = await cluster.neighbours("bob", "alice", shuffle_period_ms=3_600_000)
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        erl.library.open_map("any")  # so that it answers the ping of a stop
        await meet(bob, erl)
        await meet(alice, erl, as_neighbour=False)

        await bob.stop()
        await until(lambda: erl.library.refuses[alice.name] >= 10)
        erl.library.refuses.clear()
        await until(lambda: erl.library.neighbours == [alice.name])


async def test_a_lazy_node_gets_the_last_broadcast_of_a_neighbour_that_stops(cluster):
    _, alice = await cluster.neighbours("bob", "alice", shuffle_period_ms=3_600_000)
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        erl.library.open_map("any")  # so that it answers the ping of a stop
        erl.library.beats = False  # a heartbeat would make the link eager again
        await meet(alice, erl)
        erl.library.prune(alice.name)
        await until(lambda: ERL in alice.gossip.lazy)
        alice.gossip.broadcast("news", 1)
        await alice.stop()
        await until(lambda: erl.library.broadcasts("news") == [1])


# --- maps -------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(("keys", "size", "walks"), [(3000, 10, 1), (30, 100_000, 2)])
async def test_a_copy_takes_few_messages(cluster, keys, size, walks):
    alice = await cluster.node("alice")
    contents = dict.fromkeys(range(keys), bytes(size))
    await alice.maps.open("users").aupdate(contents)
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        await connect(alice, erl)
        users = erl.library.open_map("users")
        users.ask(alice.name)
        await until(lambda: len(users.replica.entries) == keys)
        assert users.contents() == contents and users.walks == walks


@pytest.mark.slow
async def test_synced_waits_for_a_slow_copy_but_not_for_an_empty_or_absent_one(cluster):
    alice = await cluster.node("alice")
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        erl.library.open_map("empty")
        theirs = erl.library.open_map("pages")
        for key in range(100):
            theirs.replica.put(key, key, now_ms())
        theirs.flowing.clear()
        await meet(alice, erl)
        await alice.maps.open("empty").synced()
        await alice.maps.open("absent").synced()
        pages = alice.maps.open("pages")
        asyncio.get_running_loop().call_later(1.5, theirs.flowing.set)
        await pages.synced()
        assert len(pages) == 100


@pytest.mark.parametrize("as_neighbour", [True, False])
async def test_an_erlang_member_confirms_a_flush(cluster, as_neighbour):
    alice = await cluster.node("alice")
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        erl.library.open_map("others")
        await meet(alice, erl, as_neighbour=as_neighbour)
        ours = alice.maps.open("orders")
        ours.update({1: 1, 2: 2})
        with pytest.raises(FlushError) as raised:
            await ours.flush()
        assert raised.value.reason == "no_holder"
        theirs = erl.library.open_map("orders")
        await ours.flush()
        assert theirs.contents() == {1: 1, 2: 2}
        ours.clear()
        await ours.flush()
        assert theirs.contents() == {}


async def test_a_write_from_before_a_join_reaches_the_other_erlang_neighbours(cluster):
    """No broadcast has it, and the anti-entropy of an Erlang node may know none of its neighbours."""
    alice = await cluster.node("alice")
    await alice.maps.open("limits", anti_entropy_ms=3_600_000).synced()
    async with ForeignNode(ERL, cookie=COOKIE) as erl, ForeignNode("late@127.0.0.1", cookie=COOKIE) as late:
        theirs = erl.library.open_map("limits")
        await meet(alice, erl)
        await until(lambda: theirs.requests)
        late.library.open_map("limits").replica.put(1, 1, now_ms())
        await meet(alice, late)
        await until(lambda: theirs.contents() == {1: 1})


async def test_a_copy_on_a_node_that_is_no_neighbour_is_found(cluster, monkeypatch):
    monkeypatch.setattr("barrel_p2p.maps.erlang_copies.POLL_S", 0.05)
    monkeypatch.setattr("barrel_p2p.membership.erlang.leases.TTL_MS", 60_000)
    alice = await cluster.node("alice")
    ours = alice.maps.open("limits", anti_entropy_ms=100)
    ours[1] = 1
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        await meet(alice, erl, as_neighbour=False)
        theirs = erl.library.open_map("limits")
        theirs.replica.put(2, 2, now_ms())
        await until(lambda: theirs.contents() == dict(ours) == {1: 1, 2: 2})
        await until(lambda: theirs.requests >= 4)
        assert theirs.walks == 1, "an idle copy is sent once"

        ours[3] = 3  # no broadcast reaches that node
        await until(lambda: 3 in theirs.contents())
        reopened = erl.library.open_map("limits")
        await until(lambda: reopened.contents() == dict(ours))
        assert alice.active_view() == []


# --- global -----------------------------------------------------------------------------------------------------------


async def test_global_sync_does_not_wait_for_a_python_node(cluster):
    alice = await cluster.node("alice")
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        await connect(alice, erl)
        await until(lambda: erl.library.global_synced == {alice.name})
        assert alice.global_.nodes() == []


@pytest.mark.slow
async def test_erlang_members_that_know_only_python_nodes_are_reported_once(cluster, monkeypatch, caplog):
    monkeypatch.setattr("barrel_p2p.membership.erlang.contacts.JOIN_S", 0)
    alice = await cluster.node("alice")
    async with AsyncExitStack() as stack:
        for number in range(3):
            erl = await stack.enter_async_context(ForeignNode(f"erl{number}@127.0.0.1", cookie=COOKIE))
            erl.library.open_map("any")  # so that it answers pings
            await meet(alice, erl)
            assert await alice.rpc(erl.name, "erlang", "nodes") == [alice.name]
        await until(lambda: "erl1@127.0.0.1 isn't connected to any other Erlang member" in caplog.text)
    assert caplog.text.count("to its contact_nodes") == 1
