"""Nodes connect on demand, at the same time and again, and others are told of it."""

from __future__ import annotations

import asyncio
import logging
import signal

import pytest

from barrel_p2p import ConfigError, Node, NodeDown, NotConnected, call, receive, self_pid, send, spawn
from barrel_p2p.distribution.connect import kept_peers
from barrel_p2p.distribution.connect.establish import LAST_WORDS_SECONDS
from barrel_p2p.testing import LocalCluster
from harness.cluster import COOKIE, Cluster, Member
from harness.logs import apart_from_pauses
from harness.waiting import until


async def test_nodes_connect_ping_disconnect(alice: Node, bob: Member) -> None:
    assert alice.nodes() == []
    assert await alice.ping(bob.name)
    assert alice.nodes() == [bob.name]
    assert await alice.rpc(bob.name, "member", "nodes", []) == [alice.name]
    await alice.connect(bob.name)
    await alice.connect(alice.name)
    assert await alice.ping(alice.name)
    assert alice.disconnect(bob.name)
    assert not alice.disconnect(bob.name)
    assert alice.nodes() == []
    assert await alice.ping(bob.name), "a disconnected node can be reached again"
    assert not await alice.ping("nobody@127.0.0.1")
    for address in ("127.0.0.1:9100", ("127.0.0.1", "9100"), ("127.0.0.1", 0)):
        with pytest.raises(ConfigError, match="must be a pair such as"):
            await alice.connect("nobody@127.0.0.1", address)  # type: ignore[arg-type]


@pytest.mark.parametrize("carrier", ["inet_tcp"], indirect=True)
async def test_disconnect_first_writes_what_was_just_sent(cluster, carrier):
    received = []

    async def listen():
        received.append(await receive())

    bob = await cluster.node("bob")
    receiver = spawn(listen)
    alice = await cluster.node("alice")
    await alice.connect(bob.name, bob.listen_address)
    send(receiver, "bye")
    alice.disconnect(bob.name)
    await until(lambda: received == ["bye"])


async def test_monitor_nodes_tells_of_every_change(alice: Node, bob: Member) -> None:
    alice.monitor_nodes()
    await alice.connect(bob.name)
    assert await receive(timeout=5) == ("nodeup", bob.name)
    alice.disconnect(bob.name)
    assert await receive(timeout=5) == ("nodedown", bob.name)
    await alice.connect(bob.name)
    assert await receive(timeout=5) == ("nodeup", bob.name)
    await bob.stop()
    assert await receive(timeout=5) == ("nodedown", bob.name)
    alice.monitor_nodes(False)


@pytest.mark.slow
async def test_nodes_that_join_a_busy_contact_wait_for_their_turn() -> None:
    async with LocalCluster(12, max_unauthenticated=2) as cluster:
        assert len(cluster.nodes[0].nodes()) > 0


@pytest.mark.slow
async def test_both_dial_at_once_and_end_with_one_connection(cluster: Cluster) -> None:
    nodes = [Node(f"n{i}@127.0.0.1", **cluster.options(f"n{i}")) for i in range(4)]
    for node in nodes:
        await node.start()
    try:
        for _ in range(10):
            await asyncio.gather(*(one.connect(other.name) for one in nodes for other in nodes if one is not other))
            for node in nodes:
                assert sorted(node.nodes()) == sorted(o.name for o in nodes if o is not node)
                assert await asyncio.gather(*(node.ping(o.name) for o in nodes)) == [True] * 4
            for node in nodes[::2]:
                for other in list(node.nodes()):
                    node.disconnect(other)
    finally:
        for node in nodes:
            await node.stop()


@pytest.mark.slow
async def test_a_connection_that_gives_way_is_no_failed_handshake(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING)
    alice, bob = await cluster.node("alice"), await cluster.node("bob")

    async def connect(one: Node, other: Node, delay: float) -> None:
        await asyncio.sleep(delay)
        await one.connect(other.name, other.listen_address)

    for number in range(-10, 11):  # one node is ahead of the other, by up to a whole handshake
        ahead = number * 0.0005
        await asyncio.gather(connect(alice, bob, max(0.0, ahead)), connect(bob, alice, max(0.0, -ahead)))
        alice.disconnect(bob.name)
        await until(lambda: not alice.nodes() and not bob.nodes())
    await asyncio.sleep(2 * LAST_WORDS_SECONDS)
    ends = set()
    for node in (alice, bob):
        metrics = node.statistics().metrics
        ends |= {reason for (_, reason), count in metrics["barrel_p2p.dist.handshakes"].series.items() if count}
        assert {how for _, how in metrics["barrel_p2p.dist.handshake.duration"].series} == {"ok"}
    assert ends - {"given_up"} == {"ok", "yielded"}, "a peer that gave way early may be gone before it is heard"
    assert not apart_from_pauses(caplog)


async def test_a_restarted_node_is_believed_at_once(cluster: Cluster, alice: Node, bob: Member) -> None:
    await alice.rpc(bob.name, "member", "start_echo", ["echo"])
    alice.monitor_nodes()
    bob.signal(signal.SIGKILL)
    again = await cluster.member("bob")
    await alice.rpc(again.name, "member", "start_echo", ["echo"], timeout=10) if alice.nodes() == [] else None
    assert await receive(timeout=5) == ("nodedown", bob.name)
    assert await alice.ping(again.name)
    assert await receive(timeout=5) == ("nodeup", bob.name)


async def test_a_name_that_a_live_node_has_is_refused(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    alice = await cluster.node("alice")
    bob = await cluster.member("bob")
    await alice.connect(bob.name)
    (cluster.directory / "copy").mkdir()
    import shutil

    shutil.copytree(cluster.directory / "bob" / "keys", cluster.directory / "copy" / "keys")
    twin = Node(bob.name, **cluster.options("copy") | {"discovery_dir": None})
    await twin.start()
    try:
        with pytest.raises(Exception, match="not let") as refused:
            await twin.connect(alice.name, alice.listen_address)
        assert getattr(refused.value, "reason", None) == "not_allowed"
    finally:
        await twin.stop()
    assert "taken" in caplog.text
    assert alice.nodes() == [bob.name]
    assert await alice.ping(bob.name)


async def test_an_unreachable_node_is_reported_not_waited_for(cluster: Cluster) -> None:
    alice = await cluster.node("alice", setup_timeout_ms=1500)
    with pytest.raises(NotConnected, match="ghost"):
        await alice.connect("ghost@no-such-host.invalid")
    with pytest.raises(NotConnected):
        await alice.connect("ghost@127.0.0.1", ("127.0.0.1", 9))
    with pytest.raises(NodeDown):
        await call(("anyone", "ghost@127.0.0.1"), "hello", timeout=5)
    send(("anyone", "ghost@127.0.0.1"), "silent")


async def test_a_kept_connection_waits_for_the_node_and_comes_back(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kept_peers, "REDIAL_S", 0.05)

    bob = Node("bob@127.0.0.1", **cluster.options("bob"))
    alice = await cluster.node("alice")
    kept = asyncio.create_task(alice.connect(bob.name, keep=True))
    await asyncio.sleep(0.1)
    assert not kept.done(), "bob isn't there yet"
    for _ in range(2):
        async with bob:
            await until(lambda: bob.nodes() == [alice.name])
            await kept
        await until(lambda: alice.nodes() == [])
    async with bob:
        await until(lambda: bob.nodes() == [alice.name] and alice.nodes() == [bob.name])
        alice.disconnect(bob.name)
        await until(lambda: not bob.nodes())
        await asyncio.sleep(0.2)
        assert bob.nodes() == []


async def test_bad_options_say_what_to_do(cluster: Cluster) -> None:
    with pytest.raises(ConfigError, match="name@address"):
        Node("alice")
    with pytest.raises(ConfigError, match="listen_port"):
        Node("alice@127.0.0.1", listen_prt=1)
    with pytest.raises(ConfigError, match="0 to 65535"):
        Node("alice@127.0.0.1", listen_port=70000)
    with pytest.raises(ConfigError, match="cookie"):
        Node("alice@127.0.0.1", cookie_only_nodes=("*@*",))

    alice = await cluster.node("alice")
    taken = Node("bob@127.0.0.1", **cluster.options("bob"), listen_port=alice.listen_address[1])
    with pytest.raises(ConfigError, match=str(alice.listen_address[1])):
        await taken.start()
    shared = Node("carol@127.0.0.1", **cluster.options("alice"))
    with pytest.raises(ConfigError, match="alice"):
        await shared.start()

    blocked = cluster.directory / "a file"
    blocked.write_text("no directory")
    with pytest.raises(ConfigError, match="a file"):
        await Node("dave@127.0.0.1", **cluster.options("x") | {"data_dir": str(blocked)}).start()
    (cluster.directory / "half" / "keys").mkdir(parents=True)
    half = cluster.directory / "half" / "keys" / "node.key"
    half.write_bytes(b"x" * 16)
    half.chmod(0o600)
    with pytest.raises(ConfigError, match=r"node\.key"):
        await Node("dave@127.0.0.1", **cluster.options("half")).start()
    assert half.read_bytes() == b"x" * 16, "a damaged key is never replaced"


async def test_several_nodes_live_in_one_program(cluster: Cluster) -> None:
    async with (
        Node("a@127.0.0.1", **cluster.options("a")) as a,
        Node("b@127.0.0.1", **cluster.options("b")) as b,
    ):
        assert self_pid().node == b.name, "the innermost block is the current process"
        assert await a.ping(b.name) and await b.ping(a.name)
        assert a.options.cookie == COOKIE


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.usefixtures("carrier")
async def test_nodes_that_dial_each_other_again_and_again_are_not_refused(cluster: Cluster) -> None:
    """One of the two connections gives way each time. That is no failed handshake, of which an address has 256."""

    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    for _ in range(300):
        await asyncio.gather(alice.connect(bob.name), bob.connect(alice.name))
        alice.disconnect(bob.name)
        await until(lambda: not bob.nodes())
