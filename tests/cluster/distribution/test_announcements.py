"""Nodes that announce other releases than ours. ``tests/upgrade`` has the real releases."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from barrel_p2p import Atom, HandshakeError, Node
from barrel_p2p.distribution.announcement import OURS, Announcement, Feature
from barrel_p2p.distribution.connect import carrier as carriers
from barrel_p2p.distribution.connect import establish
from barrel_p2p.distribution.connect import handshake_wire as wire
from barrel_p2p.options import Options
from harness.cli.shell import Shell, failed, marks
from harness.cluster import COOKIE, Cluster, new_cluster
from harness.internals import kernel_of
from harness.logs import warnings_in
from harness.waiting import until

pytestmark = pytest.mark.usefixtures("carrier")

NEXT = Announcement("7.1.0", OURS.newest, OURS.newest + 1, OURS.features | {"barrel_p2p_teleport"})
LAST = Announcement("0.14.0", 13, OURS.oldest, OURS.features)
TOO_NEW = Announcement("8.0.0", OURS.newest + 1, OURS.newest + 2, OURS.features)
TOO_OLD = Announcement("0.0.9", 0, OURS.oldest - 1, frozenset())


async def announcing(cluster: Cluster, name: str, announcement: Announcement) -> Node:
    with patch.object(carriers, "OURS", announcement):
        return await cluster.node(name)


@pytest.mark.slow
@pytest.mark.parametrize("we_dial", [True, False])
@pytest.mark.parametrize("theirs", [OURS, NEXT, LAST], ids=["same", "next", "last"])
async def test_nodes_with_a_common_version_work_together(cluster: Cluster, theirs: Announcement, we_dial: bool) -> None:
    billing, orders = await announcing(cluster, "billing", theirs), await cluster.node("orders")
    await (orders.join(billing.name) if we_dial else billing.join(orders.name))
    channel = kernel_of(orders).connections.open[billing.name]
    assert replace(channel.announcement, uptime_ms=None) == replace(theirs, max_message=Options().max_message)
    assert all(channel.understands(feature) for feature in Feature)
    assert await orders.ping(billing.name) and await billing.ping(orders.name)


async def test_the_largest_announcement_passes_in_both_directions(cluster: Cluster) -> None:
    ours = replace(OURS, max_message=Options().max_message, uptime_ms=999_999)
    room = wire.MAX_ANNOUNCEMENT - len(wire.announcement(replace(ours, features=OURS.features | {""})))
    largest = replace(ours, features=OURS.features | {"f" * room})

    billing, orders = [await announcing(cluster, name, largest) for name in ("billing", "orders")]
    await orders.connect(billing.name)
    for node, peer in (orders, billing), (billing, orders):
        announced = kernel_of(node).connections.open[peer.name].announcement
        assert announced == replace(largest, uptime_ms=announced.uptime_ms)


@pytest.mark.slow
@pytest.mark.parametrize("connected", [True, False], ids=["channel", "queue"])
async def test_a_peer_gets_only_what_it_understands(cluster: Cluster, connected: bool) -> None:
    billing = await announcing(cluster, "billing", replace(OURS, features=OURS.features - {Feature.VOTES}))
    orders = await cluster.node("orders")
    got: list[Any] = []
    names = Atom(Feature.VOTES.value), Atom(Feature.REMINDERS.value)
    for name in names:
        kernel_of(billing).signals_in.deliver_to(name, lambda channel, message: got.append(message))
    if connected:
        await orders.connect(billing.name)
    way = kernel_of(orders).connections.to(billing.name)
    for name in names:
        way.send_to_name(kernel_of(orders).runtime.pid, name, ("for", name))
    await until(lambda: got)
    assert got == [("for", Feature.REMINDERS)]
    assert not kernel_of(orders).connections.open[billing.name].understands(Feature.VOTES)


async def test_each_name_that_a_node_serves_is_a_feature_or_is_shared_with_erlang(cluster: Cluster) -> None:
    replicas = {f"barrel_p2p_{name}_replica" for name in ("members", "registry", "reminder", "leader")}
    otp = {"logger_proxy", "global_name_server", "pg"}
    shared = otp | replicas | {"barrel_p2p_bridge", "barrel_p2p_plumtree", "barrel_p2p_router"}

    orders = await cluster.node("orders")
    assert set(kernel_of(orders).signals_in._receivers) - shared - OURS.features == set()


@pytest.mark.slow
@pytest.mark.parametrize(("theirs", "verdict"), [(TOO_NEW, "new"), (TOO_OLD, "old")], ids=["new", "old"])
async def test_a_peer_without_a_common_version_is_refused_and_named_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, theirs: Announcement, verdict: str
) -> None:
    with patch.object(establish, "LAST_WORDS_SECONDS", 5.0):  # so that no pause lets a close overtake the last message
        async with new_cluster(tmp_path) as cluster:
            billing, orders = await announcing(cluster, "billing", theirs), await cluster.node("orders")
            for dialer, acceptor in [(billing, orders), (orders, billing)] * 3:
                with pytest.raises(HandshakeError) as error:
                    await dialer.connect(acceptor.name)
                assert error.value.reason == "incompatible_release" and acceptor.name in str(error.value)
                assert not await dialer.ping(acceptor.name)
            assert error.value.details["release"] == theirs.release
            assert orders.nodes() == billing.nodes() == []
            assert warnings_in(caplog, billing.name) == [str(error.value)]
            assert str(error.value).startswith(f"{billing.name} is too {verdict} for this node")
            assert all(word in str(error.value) for word in (theirs.release, OURS.release, "Upgrade"))
            assert len(warnings_in(caplog, orders.name)) == 1


@pytest.mark.slow
async def test_a_refused_peer_is_let_in_after_its_upgrade_and_named_again_after_a_rollback(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    orders = await cluster.node("orders")
    for announcement in (TOO_OLD, OURS, TOO_OLD):
        billing = Node("billing@127.0.0.1", **cluster.options("billing"))
        with patch.object(carriers, "OURS", announcement):
            await billing.start()
        try:
            assert await billing.ping(orders.name) == (announcement is OURS)
        finally:
            await billing.stop()
        await until(lambda: not orders.nodes())
    assert [line.startswith(f"{billing.name} is too old") for line in warnings_in(caplog, billing.name)] == [True, True]


async def test_the_doctor_explains_it(tmp_path: Path, carrier: str) -> None:
    with patch.object(establish, "LAST_WORDS_SECONDS", 5.0):
        async with new_cluster(tmp_path) as cluster:
            billing = await announcing(cluster, "billing", TOO_NEW)
            options = cluster.options("billing")
            words = ["doctor", billing.name, "--proto-dist", carrier, "--discovery-dir", options["discovery_dir"]]
            words += ["--epmd-port", str(options["epmd_port"])] if "epmd_port" in options else []
            with Shell(tmp_path) as shell:
                text = await asyncio.to_thread(shell.run, *words, status=3, BARREL_COOKIE=COOKIE)
            assert failed(text) == ["release"] and marks(text)["cookie"] == "✓"
            assert "too new" in text and TOO_NEW.release in text and "Upgrade the older side" in text
