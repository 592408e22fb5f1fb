"""Metrics of talking nodes over each carrier, read as plain data, by Prometheus and by OpenTelemetry."""

from __future__ import annotations

import asyncio
import threading
import time
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import ConfigError, HandshakeError, Node, NotConnected, call, receive, self_pid, send, spawn
from barrel_p2p.metrics import instrument, otel, prometheus_text
from barrel_p2p.metrics.instruments import BATCH_SIZE, LONGEST_MAILBOX, MAILBOXES
from barrel_p2p.metrics.telemetry import Distribution
from barrel_p2p.support.pace import PROCESSES_PER_PIECE, Pace
from harness.cluster import Cluster, new_cluster
from harness.process.processes import Echo
from harness.waiting import until

pytestmark = pytest.mark.usefixtures("carrier")


def series(node: Node, name: str) -> Any:
    return node.statistics().metrics[f"barrel_p2p.{name}"].series


def handshakes(node: Node) -> Any:
    """Without the series that begin at zero for alerts."""
    return {labels: count for labels, count in series(node, "dist.handshakes").items() if count}


@pytest.mark.smoke("observe")
async def test_a_conversation_is_measured_on_both_sides_and_stays_counted_when_it_ends(
    cluster: Cluster, carrier: str
) -> None:
    bob = await cluster.node("bob")
    alice = await cluster.node("alice")
    await Echo.start(name="echo", node=bob)
    for number in range(20):
        assert await call(("echo", bob.name), number) == number
    await call(("echo", bob.name), b"x" * 100_000)
    assert series(alice, "channel.messages")[bob.name, "sent"] >= 21
    assert series(bob, "channel.messages")[alice.name, "received"] >= 21
    assert series(alice, "channel.bytes")[bob.name, "received"] > 100_000
    assert series(alice, "channel.count")[()] == 1
    assert handshakes(alice) == {("outgoing", "ok"): 1}
    assert handshakes(bob) == {("incoming", "ok"): 1}
    peer = alice.statistics().peers[bob.name]
    assert peer.sent_bytes > 100_000 and (peer.round_trip_ms is None) == (carrier == "inet_tcp")
    if carrier == "barrel_p2p":
        assert series(alice, "dist.auth.attempts") == {("outgoing", "ok"): 1}
        assert series(bob, "dist.auth.duration_ms")["incoming", "ok"].count == 1
        assert 0 < series(alice, "channel.round_trip")[bob.name,] < 5
    else:
        assert not series(alice, "dist.auth.attempts") and not series(alice, "channel.round_trip")
    before = series(alice, "channel.messages"), series(alice, "channel.bytes")
    alice.disconnect(bob.name)
    await until(lambda: not alice.nodes())
    assert series(alice, "channel.messages") == before[0] and series(alice, "channel.count")[()] == 0
    assert series(alice, "channel.bytes")[bob.name, "received"] >= before[1][bob.name, "received"]
    await call(("echo", bob.name), "again")
    assert series(alice, "channel.messages")[bob.name, "sent"] > before[0][bob.name, "sent"]
    assert series(alice, "channel.bytes")[bob.name, "received"] > 100_000


async def test_the_last_bytes_of_a_lost_connection_are_counted(cluster: Cluster) -> None:
    bob = await cluster.node("bob")
    alice = await cluster.node("alice")
    await Echo.start(name="echo", node=bob)
    await call(("echo", bob.name), b"x" * 100_000)
    bob.disconnect(alice.name)
    await until(lambda: not alice.nodes())
    assert series(alice, "channel.bytes")[bob.name, "sent"] > 100_000
    assert series(bob, "channel.bytes")[alice.name, "sent"] > 100_000


@pytest.mark.slow
async def test_a_refusal_is_counted_with_its_reason(cluster: Cluster) -> None:
    bob = await cluster.node("bob")
    alice = await cluster.node("alice", cookie="another")
    with pytest.raises(HandshakeError):
        await alice.connect(bob.name)
    await until(lambda: handshakes(bob))
    assert handshakes(bob) == {("incoming", "bad_cookie"): 1}
    durations = series(bob, "dist.handshake.duration")
    assert list(durations) == [("incoming", "fail")] and durations["incoming", "fail"].count == 1
    assert [role for role, _ in handshakes(alice)] == ["outgoing"]


async def test_the_overlay_counts_neighbours_and_broadcasts(cluster: Cluster, alice: Node) -> None:
    bob = await cluster.node("bob")
    await bob.join(alice.name)
    bob.gossip.subscribe("news")
    alice.gossip.broadcast("news", 1)
    await receive(timeout=5)
    assert series(bob, "hyparview.joined") == {(): 1}
    assert series(bob, "hyparview.peer_up") == {(alice.name,): 1}
    assert series(alice, "plumtree.gossip.sent")[()] >= 1
    assert series(bob, "plumtree.gossip.received")[alice.name,] >= 1
    assert series(alice, "hyparview.active")[()] == series(alice, "plumtree.eager")[()] == 1
    send(("barrel_p2p_bridge", alice.name), "nonsense")
    await until(lambda: series(alice, "overlay.dropped"))
    assert series(alice, "overlay.dropped") == {("hyparview", "not an envelope"): 1}
    await bob.leave()
    assert series(bob, "hyparview.left") == {(): 1}
    await until(lambda: series(alice, "hyparview.peer_down"))
    assert series(alice, "hyparview.peer_down") == {(bob.name, "graceful"): 1}
    await bob.join(alice.name)
    assert series(bob, "hyparview.joined") == {(): 2}


async def test_the_mailboxes_of_many_processes_are_counted_in_pieces(cluster: Cluster) -> None:
    class CountingPace(Pace):
        pauses = 0

        async def give_way(self) -> None:
            self.pauses += 1
            await asyncio.sleep(0)

    node = await cluster.node("alice")
    few, many = CountingPace(), CountingPace()
    await node.telemetry.metrics_in_steps(few)
    pids = [spawn(asyncio.sleep, 60) for _ in range(4 * PROCESSES_PER_PIECE)]
    for pid in [*pids, *[pids[PROCESSES_PER_PIECE]] * 6]:
        send(pid, "wait")
    metrics = await node.telemetry.metrics_in_steps(many)
    assert many.pauses == few.pauses + 2 * 4
    for read in (metrics, node.statistics().metrics):
        assert read[MAILBOXES.name].value == len(pids) + 6
        assert read[LONGEST_MAILBOX.name].value == 7


async def test_mailboxes_and_a_busy_channel_show(cluster: Cluster) -> None:
    node = await cluster.node("alice", send_high_water=10_000)
    member = await cluster.member("bob")

    async def sleeper() -> None:
        await asyncio.sleep(60)

    pid = spawn(sleeper)
    for _ in range(7):
        send(pid, "wait")
    assert series(node, "process.mailbox.longest")[()] == 7
    assert series(node, "process.mailbox.messages")[()] >= 7
    assert await node.ping(member.name)
    send(("nobody", member.name), b"x" * 16_000_000)  # more than QUIC or the kernel takes at once
    assert node.statistics().peers[member.name].busy
    await asyncio.sleep(0)  # suspended until the channel has room
    await until(lambda: not node.statistics().peers[member.name].busy)
    busy = series(node, "channel.busy_time")[member.name,]
    assert 0 < busy < 30
    assert series(node, "channel.busy_time")[member.name,] == busy


@pytest.mark.slow
async def test_a_blocked_event_loop_shows_in_its_lag(cluster: Cluster) -> None:
    node = await cluster.node("alice")
    time.sleep(2.5)  # noqa: ASYNC251 - the fault of a user
    await asyncio.sleep(0.05)
    lag = series(node, "loop.lag")[()]
    assert isinstance(lag, Distribution) and lag.total > 0.4


# --- OpenTelemetry ----------------------------------------------------------------------------------------------------


def points(reader: Any) -> dict[str, list[Any]]:
    found: dict[str, list[Any]] = {}
    data = reader.get_metrics_data()
    for resource in data.resource_metrics if data is not None else ():
        for scope in resource.scope_metrics:
            for metric in scope.metrics:
                found.setdefault(metric.name, []).extend(metric.data.data_points)
    return found


def provider() -> tuple[Any, Any]:
    sdk = pytest.importorskip("opentelemetry.sdk.metrics")
    export = pytest.importorskip("opentelemetry.sdk.metrics.export")
    reader = export.InMemoryMetricReader()
    return reader, sdk.MeterProvider([reader])


async def test_metrics_have_the_name_of_the_slot(tmp_path):
    reader, meters = provider()
    node = Node("web-{slot}@127.0.0.1", slots=2, cookie="secret", data_dir=tmp_path / "web", discovery_dir=tmp_path)
    instrument(node, meters)
    async with node:
        metrics = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
    assert {point.attributes["node"] for each in metrics for point in each.data.data_points} == {"web-0@127.0.0.1"}


async def test_a_reader_in_its_own_thread_sees_all_nodes_of_the_program(cluster: Cluster) -> None:
    reader, meters = provider()
    bob = Node("bob@127.0.0.1", **cluster.options("bob"))
    ended = [instrument(bob, meters)]  # before the start, so that it sees every handshake
    async with bob:
        alice = await cluster.node("alice")
        ended.append(instrument(alice, meters))
        await alice.connect(bob.name)
        found = await asyncio.to_thread(points, reader)
        counts = {p.attributes["node"]: p.value for p in found["barrel_p2p.channel.count"]}
        assert counts == {"alice@127.0.0.1": 1, "bob@127.0.0.1": 1}
        sent = [p for p in found["barrel_p2p.channel.messages"] if p.attributes["direction"] == "sent"]
        assert {p.attributes["peer"] for p in sent} == {"alice@127.0.0.1", "bob@127.0.0.1"}
        handshakes = found["barrel_p2p.dist.handshake.duration"]
        assert [(p.attributes["node"], p.count) for p in handshakes if p.attributes["role"] == "incoming"] == [
            ("bob@127.0.0.1", 1)
        ]
        assert points(reader)["barrel_p2p.process.count"], "also in the event loop itself"
        for one in ended:
            one.stop()
        assert "barrel_p2p.channel.count" not in await asyncio.to_thread(points, reader)
    await asyncio.to_thread(meters.shutdown)


@pytest.mark.slow
async def test_a_reader_does_not_wait_for_long_when_the_loop_is_blocked_or_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found: list[dict[str, list[Any]]] = []
    reader, meters = provider()
    timeout = otel.LOOP_TIMEOUT_S
    monkeypatch.setattr(otel, "LOOP_TIMEOUT_S", 3600.0)  # a reader that waits in vain hangs

    def read() -> None:
        found.append(points(reader))

    async with new_cluster(tmp_path) as cluster:
        instrument(await cluster.node("alice"), meters)
        await asyncio.to_thread(read)
        await asyncio.sleep(1.5 * otel.FRESH)
        with monkeypatch.context() as blocked:
            blocked.setattr(otel, "LOOP_TIMEOUT_S", timeout)
            asks, ask = [], otel._Readings._read_there
            blocked.setattr(otel._Readings, "_read_there", lambda *args: asks.append(ask(*args)))
            thread = threading.Thread(target=read, daemon=True)
            thread.start()
            thread.join(30)  # like a program that shuts down its exporter in the event loop
            assert len(found) == 2, "the reader ends while the loop is still blocked"
            assert 1 <= len(asks) < 5, "the instruments of a collection share one wait"
        await asyncio.sleep(1.5 * otel.FRESH)
        read()  # in the loop

    read()  # after its end
    assert all(each["barrel_p2p.process.count"] for each in found[:3]), "the last readings stand"
    assert "barrel_p2p.process.count" not in found[3]


async def test_a_provider_that_raises_does_no_harm(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    metrics = pytest.importorskip("opentelemetry.metrics")

    class Histogram:
        def record(self, *_: Any) -> None:
            raise RuntimeError("the exporter is broken")

    class Meter(metrics.NoOpMeter):  # type: ignore[misc, name-defined]
        def create_observable_gauge(self, *_: Any, **__: Any) -> Any:
            raise ValueError("no gauges here")

        def create_histogram(self, *_: Any, **__: Any) -> Any:
            return Histogram()

    class Provider(metrics.NoOpMeterProvider):  # type: ignore[misc, name-defined]
        def get_meter(self, *_: Any, **__: Any) -> Any:
            return Meter("barrel_p2p")

    async with new_cluster(tmp_path) as cluster:
        alice = await cluster.node("alice")
        instrument(alice, Provider())
        bob = await cluster.node("bob")
        await bob.connect(alice.name)
        assert await alice.ping(bob.name)
        assert series(alice, "dist.handshake.duration")["incoming", "ok"].count == 1
        assert "barrel_p2p_channel_count" in prometheus_text(alice)

    assert "refused the instrument barrel_p2p.channel.count" in caplog.text
    assert len([r for r in caplog.records if "a listener" in r.message]) == 1


def test_without_the_package_instrument_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    import sys

    monkeypatch.setitem(sys.modules, "opentelemetry", None)
    with pytest.raises(ConfigError, match="pip install opentelemetry-api"):
        instrument(Node("alice@127.0.0.1"))


# --- what services count ----------------------------------------------------------------------------------------------


async def test_registry_and_maps_show_their_sizes_and_what_they_refuse(cluster: Cluster) -> None:
    bob = await cluster.node("bob")
    alice = await cluster.node("alice")
    await alice.join(bob.name)
    alice.registry.register("counter", self_pid())
    prices = alice.maps.open("prices")
    for number in range(5):
        prices[f"apple {number}"] = number
    bob.maps.open("prices")

    def sizes(part: str) -> list[int]:
        return [size for (name,), size in series(bob, "replica.entries").items() if part in name]

    await until(lambda: sizes("prices") == [5] and sizes("registry") == [1])
    send(("barrel_p2p_router", bob.name), "nonsense")
    await until(lambda: series(bob, "replica.refused"))
    assert ("barrel_p2p_router", "malformed") in series(bob, "replica.refused")
    bob.maps.open("barrel_p2p_registry_replica")
    lines = [line for line in prometheus_text(bob).splitlines() if line.startswith("barrel_p2p_replica_entries")]
    tables = [line.partition('table="')[2].partition('"')[0] for line in lines]
    assert "prices" in tables
    assert len(set(tables)) == len(series(bob, "replica.entries")), "no two series merge"


async def test_streams_and_moves_of_connections_are_counted(cluster: Cluster, carrier: str) -> None:
    if carrier == "inet_tcp":
        return  # TCP has neither

    bob = await cluster.node("bob")
    alice = await cluster.node("alice")

    async def hold(stream: Any) -> None:
        async for _ in stream:
            pass

    bob.streams.register_acceptor("hold", hold)
    await alice.connect(bob.name)
    stream = await alice.streams.open("hold", bob.name)
    await stream.write(b"x")
    assert series(alice, "streams.open")[bob.name,] == 1
    await stream.close()
    unwanted = await alice.streams.open("nobody", bob.name)
    await unwanted.write(b"x")
    await until(lambda: series(bob, "streams.refused").get((alice.name,)))
    await alice.migrate_peer(bob.name)
    with pytest.raises(NotConnected):
        await alice.migrate_peer("nobody@127.0.0.1")
    assert series(alice, "dist.migrate") == {(bob.name, "ok"): 1, ("nobody@127.0.0.1", "fail"): 1}


@pytest.mark.parametrize("stops", [True, False])
async def test_opentelemetry_reports_a_new_node_with_the_name_of_an_old_one(cluster: Cluster, stops: bool) -> None:
    (reader, meters), (other_reader, other_meters) = provider(), provider()
    nodes = [Node("bob@127.0.0.1", **cluster.options("bob")) for _ in range(2)]
    instrument(nodes[0], other_meters)
    for node in nodes:
        instrumentation = instrument(node, meters)
        async with node:
            assert len(points(reader)["barrel_p2p.process.count"]) == 1
            assert ("barrel_p2p.process.count" in points(other_reader)) == (node is nodes[0])
        if stops:
            instrumentation.stop()


@pytest.mark.slow
async def test_nodes_may_be_instrumented_before_the_provider_is_set(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader, meters = provider()
    api = pytest.importorskip("opentelemetry.metrics._internal")  # The global provider can be set only once.
    monkeypatch.setattr(api, "_PROXY_METER_PROVIDER", api._ProxyMeterProvider())
    monkeypatch.setattr(api, "_METER_PROVIDER_SET_ONCE", api.Once())
    monkeypatch.setattr(api, "_METER_PROVIDER", None)
    nodes = [await cluster.node(name) for name in ("alice", "bob")]
    for node in nodes:
        instrument(node)
    api.set_meter_provider(meters)
    counted = [point.attributes["node"] for point in points(reader)["barrel_p2p.process.count"]]
    assert sorted(counted) == [node.name for node in nodes]


@pytest.mark.parametrize("first_to_stop", [0, 1])
async def test_metrics_go_on_until_the_last_instrumentation_stops(cluster: Cluster, first_to_stop: int) -> None:
    reader, meters = provider()
    node = await cluster.node("alice")
    instrumentations = [instrument(node, meters), instrument(node, meters)]

    def count_another_batch() -> int:
        node.telemetry.record(BATCH_SIZE, 1, "function")
        (point,) = points(reader)[BATCH_SIZE.name]
        return point.count

    assert count_another_batch() == 1
    stopped = instrumentations.pop(first_to_stop)
    stopped.stop()
    stopped.stop()
    assert count_another_batch() == 2
    assert len(points(reader)["barrel_p2p.process.count"]) == 1
    instrumentations.pop().stop()
    assert count_another_batch() == 2
    assert "barrel_p2p.process.count" not in points(reader)
