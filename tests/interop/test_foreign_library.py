"""Habits of the Erlang library that cost messages, streams and services if this library doesn't allow for them.

The foreign node has these habits (``tests/foreign/library.py``).
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from functools import partial

import pytest

from barrel_p2p import Atom, StreamRefused, options, receive, self_pid, send
from barrel_p2p.overlay.service import Overlay
from foreign import ForeignNode, Link
from foreign.library import HAND_OVER
from harness.cluster import COOKIE, Cluster, ask
from harness.distribution.beside_foreign import ERL, connect
from harness.internals import service_of
from harness.waiting import until

ERL2 = Atom("erl2@127.0.0.1")
SEND_SENDER = 22
REAP_AFTER = "barrel_p2p.membership.reaper.REAP_AFTER_S"


async def messages_flow(erl: ForeignNode, channel: Link) -> None:
    theirs = erl.pid()
    channel.send((SEND_SENDER, theirs, self_pid()), b"there")
    assert await receive(timeout=5) == b"there"
    send(theirs, b"back")
    assert (await channel.recv_until(SEND_SENDER))[1] == b"back"


# --- channels ---------------------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_an_unused_channel_stays_open(cluster: Cluster) -> None:
    """An Erlang node would not dial again, so its next message would be lost."""

    idle = {"dist_gc_sweep_period_ms": 100, "dist_gc_min_age_ms": 300}
    carol = await cluster.node("carol")
    _, alice = await cluster.neighbours("bob", "alice", **idle)
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        channel = await connect(alice, erl)
        service_of(alice, Overlay).idle.release(ERL)  # as when it leaves the view
        await alice.connect(carol.name)
        await until(lambda: carol.name not in alice.nodes())  # a Python node would dial again
        await messages_flow(erl, channel)


@pytest.mark.slow
async def test_a_channel_outlives_the_age_at_which_an_erlang_node_disconnects(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("barrel_p2p.membership.erlang.channels.HOLD_AFTER_S", 0.1)

    alice = await cluster.node("alice")
    async with ForeignNode(ERL, cookie=COOKIE, gc_min_age=1.5, gc_sweep=0.05) as erl:
        channel = await connect(alice, erl)
        await until(lambda: time.monotonic() - channel.up_at > 2.0)
        await messages_flow(erl, channel)
        assert channel.broken == []


@pytest.mark.slow
async def test_a_node_that_returns_dials_the_erlang_nodes(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """They were connected with its former life, so they would not dial it."""
    monkeypatch.setattr(options, "MIN_ACTIVE_SIZE", 1)

    bob = await cluster.node("bob")
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        erl.library.join()
        address = await erl.listen()
        await connect(bob, erl)
        await bob.join(ERL)
        alice = await cluster.node("alice", peers={ERL: address}, active_size=1)
        await alice.join(bob.name)
        channel = await erl.accepted()
        assert channel.peer == alice.name and ERL not in alice.active_view()
        await messages_flow(erl, channel)
        channel.close()
        assert (await erl.accepted()).peer == alice.name, "and again when the channel is lost"


# --- byte streams -----------------------------------------------------------------------------------------------------


async def test_the_first_bytes_of_a_stream_arrive_in_order(cluster: Cluster) -> None:
    alice = await cluster.node("alice")
    async with ForeignNode(ERL, cookie=COOKIE, streams_after=0.0) as erl:
        await connect(alice, erl)
        erl.library.accept(b"log")
        stream = await alice.streams.open("log", ERL)
        await stream.write(b"first ")
        await asyncio.sleep(2 * HAND_OVER)
        await stream.write(b"second")
        (received,) = erl.library.received[b"log"]
        await until(lambda: len(received) == 12)
        assert received == b"first second"


async def test_a_stream_can_be_opened_as_soon_as_there_is_a_connection(cluster: Cluster) -> None:
    alice = await cluster.node("alice")
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        channel = await connect(alice, erl)
        erl.library.accept(b"log")
        stream = await alice.streams.open("log", ERL)
        await stream.write(b"hello")
        await until(lambda: erl.library.received.get(b"log") == [b"hello"])
        nobody = await alice.streams.open("nobody", ERL)
        with pytest.raises(StreamRefused):
            await nobody.read()
        assert channel.broken == []


async def test_the_error_of_a_stream_that_does_not_open_names_the_limit_of_erlang(cluster: Cluster) -> None:
    alice = await cluster.node("alice", max_streams=1000)
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        channel = await connect(alice, erl)
        channel.wire.mute = True
        with pytest.raises(TimeoutError, match="An Erlang node allows 82 streams, and each reset takes one place"):
            await alice.streams.open("log", ERL, timeout=0.01)


# --- services ---------------------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_an_erlang_node_that_is_no_neighbour_hears_of_earlier_services(cluster: Cluster) -> None:
    alice = await cluster.node("alice")
    alice.registry.register("early")
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        erl.library.join()
        await connect(alice, erl)
        erl.library.refuses[alice.name] = 0
        erl.library.tell_members(alice.name)
        await until(lambda: erl.library.services() == [("early", alice.name)])
        assert alice.active_view() == []


@pytest.mark.slow
async def test_an_erlang_node_takes_an_update_for_a_newer_entry(cluster: Cluster) -> None:
    alice = await cluster.node("alice")
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        erl.library.join()
        await connect(alice, erl)
        await alice.join(ERL)
        alice.registry.register("web")
        await until(erl.library.metadata)

        def has_weight(weight: int) -> bool:
            [meta] = erl.library.metadata()
            return meta == {Atom("weight"): weight}

        for weight in range(5):
            alice.registry.update("web", {Atom("weight"): weight})
            await until(partial(has_weight, weight))


@pytest.mark.slow
async def test_the_services_of_a_killed_node_leave_the_registry_of_erlang_nodes(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(REAP_AFTER, (0.1, 0.2))

    alice = await cluster.node("alice", lease_ms=2000)
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        erl.library.join()
        await connect(alice, erl)
        await alice.join(ERL)

        async def offer() -> None:
            await ask(alice, bob.name, "register_services", "db", 3)
            await until(lambda: len(erl.library.services()) == 3)

        bob = await cluster.member("bob", lease_ms=2000)
        await alice.join(bob.name)
        await offer()
        await bob.kill()
        await until(lambda: erl.library.services() == [])
        bob = await cluster.member("bob", lease_ms=2000)
        await alice.join(bob.name)
        await offer()


# --- work with one home -----------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_an_erlang_node_and_ours_take_over_the_work_of_a_killed_node(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The Erlang node follows the next leader. Each reminder fires once, on one of the two."""
    monkeypatch.setattr("barrel_p2p.cluster.reminders.runs.NEW_OWNER_DELAY_S", 0.5)
    monkeypatch.setattr(REAP_AFTER, (0.1, 0.2))

    alice = await cluster.node("alice", lease_ms=1000)
    alice.reminders.subscribe()
    async with ForeignNode(ERL, cookie=COOKIE, member_ttl=3.0) as erl:
        work = erl.library.work
        erl.library.join()
        await connect(alice, erl)
        await alice.join(ERL)
        bob = await cluster.member("bob", lease_ms=1000)
        await alice.join(bob.name)
        everybody = [alice.name, bob.name, ERL]
        await until(lambda: sorted(work.members()) == alice.placement.members() == everybody)
        await ask(alice, bob.name, "start_candidate", "job", None, self_pid())
        await until(lambda: work.leader("job") == bob.name)
        assert (await receive(timeout=10))[2][0] == "elected"

        keys = [f"key {number}" for number in range(20)]
        assert {alice.placement.place(key) for key in keys} == set(everybody)
        for key in keys:
            await alice.reminders.remind_after(key, 0.5)
        alice.election.lead("job", priority=-1, quorum=None)
        await bob.kill()
        fired = work.fired
        while len(fired) < len(keys):
            with suppress(TimeoutError):
                event, key, *_ = await receive(timeout=0.1)
                if event == "barrel_p2p_reminder":
                    fired.append(key)
        assert sorted(fired) == sorted(keys)
        await until(lambda: work.leader("job") == alice.name)


@pytest.mark.slow
async def test_an_erlang_node_fires_no_reminder_of_a_function(cluster: Cluster) -> None:
    """The function stays busy until the Erlang node has fired ordinary reminders that were due later."""
    alice = await cluster.node("alice")
    began, go_on = [], asyncio.Event()

    async def mail(key: object, payload: object) -> None:
        began.append(key)
        await go_on.wait()

    alice.reminders.handle("mail", mail)
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        work = erl.library.work
        erl.library.join()
        await connect(alice, erl)
        await alice.join(ERL)
        await until(lambda: sorted(work.members()) == alice.placement.members() == [alice.name, ERL])
        mails, others = (
            [(kind, n) for n in range(20) if alice.placement.place((kind, n)) == ERL] for kind in ("mail", "other")
        )
        for key in [*mails, *others]:
            await alice.reminders.remind_after(key, 0)
        await until(lambda: len(work.fired) >= len(others) and len(began) == len(mails))
        go_on.set()
        assert mails and sorted(work.fired) == others and sorted(began) == mails


@pytest.mark.slow
async def test_erlang_nodes_that_are_no_neighbours_follow_each_other_while_they_live(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader stands before it has a neighbour, so it tells nobody. Then it is killed, and the other isn't told."""
    monkeypatch.setattr("barrel_p2p.membership.erlang.leases.TTL_MS", 3000)

    alice = await cluster.node("alice", lease_ms=1000)
    alice.election.lead("job", quorum=None)
    async with ForeignNode(ERL, cookie=COOKIE) as erl, ForeignNode(ERL2, cookie=COOKIE) as leader:
        leader.library.work.lead("job", leader.pid(), 1)
        for node in (erl, leader):
            node.library.join()
            await connect(alice, node)
            await alice.join(node.name)
        await until(lambda: erl.library.work.leader("job") == ERL2)
        await until(lambda: len(alice.placement.members()) == 3)
        await leader.kill()
        await until(lambda: erl.library.work.leader("job") == alice.name)


@pytest.mark.slow
async def test_an_erlang_node_is_chosen_only_while_it_has_a_lease_and_loses_no_entry(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("barrel_p2p.membership.erlang.leases.TTL_MS", 3000)

    alice = await cluster.node("alice", lease_ms=1000)
    async with ForeignNode(ERL, cookie=COOKIE) as erl, ForeignNode(ERL2, cookie=COOKIE) as owner:
        for node in (erl, owner):
            node.library.join()
            await connect(alice, node)
            await alice.join(node.name)
        owner.library.work.lead("job", owner.pid(), 1)
        owner.library.offer(Atom("db"), owner.pid())

        def chosen() -> tuple[object, object]:
            return erl.library.work.leader("job"), erl.library.services()

        await until(lambda: chosen() == (ERL2, [("db", ERL2)]) and ERL2 in erl.library.work.members())
        owner.library.beats = False
        await until(lambda: chosen() == (None, []))
        assert ERL2 not in erl.library.work.members(), "the shorter lease on the Python node doesn't decide"
        assert owner.library.work.leader("job") == ERL2
        owner.library.beats = True
        await until(lambda: chosen() == (ERL2, [("db", ERL2)]))
