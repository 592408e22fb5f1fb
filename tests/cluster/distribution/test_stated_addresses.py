"""A node is reached at the address that it states, whatever DNS says, and wherever it was reached without one."""

import asyncio
import socket
from contextlib import AsyncExitStack

import pytest

from barrel_p2p import AuthError, ConfigError, Node, NotConnected, client
from barrel_p2p.distribution.connect import dials
from barrel_p2p.membership.service import Membership
from barrel_p2p.net.discovery.locator import Lease
from barrel_p2p.net.discovery.stated import Stated
from harness.cluster import COOKIE
from harness.internals import kernel_of, service_of
from harness.logs import warnings_in
from harness.net.discovery import resolving
from harness.net.ports import reserve_port, reserve_ports
from harness.waiting import until

POD = "pod@pod.test"
OLD, NEW = "127.0.0.2", "127.0.0.1"  # A dial over loopback comes from the second.
NEVER_MS = 600_000


def node(cluster, name, host, port, **options):
    options = cluster.options(f"{name}-{host}", discovery_dir=None, listen_host=host, listen_port=port, **options)
    return Node(name, **options)


async def join(pod, seed):
    await pod.connect(seed.name, seed.listen_address)
    await pod.join(seed.name)


def client_of(seed, port):
    """A client that looks for the pod by DNS."""
    peers = {POD: ("pod.test", port), seed.name: seed.listen_address}
    return client(cookie=COOKIE, discovery_dir=None, peers=peers, contact_nodes=[seed.name], setup_timeout_ms=NEVER_MS)


def silent_socket(host, port):
    silent = socket.socket(type=socket.SOCK_DGRAM)
    silent.bind((host, port))
    return silent


@pytest.mark.slow
@pytest.mark.parametrize("old_address", ["is silent", "is closed", "has another node", "is gone from DNS"])
async def test_a_pod_is_reached_although_its_old_address(cluster, monkeypatch, old_address):
    resolving(monkeypatch, {} if old_address == "is gone from DNS" else {"pod.test": [OLD]})
    port, seed = reserve_port(), await cluster.node("seed")
    async with AsyncExitStack() as stack:
        if old_address == "is silent":
            stack.enter_context(silent_socket(OLD, port))
        elif old_address == "has another node":
            await stack.enter_async_context(node(cluster, "other@other.test", OLD, port))
        await join(await stack.enter_async_context(node(cluster, POD, NEW, port)), seed)
        web = await stack.enter_async_context(client_of(seed, port))
        await web.connect(POD)
        assert kernel_of(web).channel(POD).connection.peer_address == (NEW, port)


async def test_a_dial_that_waits_at_the_old_address_uses_a_later_statement(cluster, monkeypatch):
    resolving(monkeypatch, {"pod.test": [OLD]})
    port, seed = reserve_port(), await cluster.node("seed")
    with silent_socket(OLD, port) as silent:
        silent.setblocking(False)
        async with client_of(seed, port) as web, node(cluster, POD, NEW, port) as pod:
            connecting = asyncio.create_task(web.connect(POD))
            await asyncio.get_running_loop().sock_recv(silent, 2000)
            await join(pod, seed)
            await connecting
            assert kernel_of(web).channel(POD).connection.is_dialer


def believe(node, address):
    ip, port = address
    service_of(node, Membership).addresses.lease_of = lambda name: Lease(stated=Stated(port=port, ip=ip))


@pytest.mark.parametrize("stated_address", ["is silent", "has another node"])
async def test_dns_still_works_if_the_stated_address(cluster, monkeypatch, stated_address):
    resolving(monkeypatch, {"pod.test": [NEW]})
    port = reserve_port()
    async with AsyncExitStack() as stack:
        if stated_address == "is silent":
            stack.enter_context(silent_socket(OLD, port))
        else:
            await stack.enter_async_context(node(cluster, "other@other.test", OLD, port))
        await stack.enter_async_context(node(cluster, POD, NEW, port))
        web = await stack.enter_async_context(node(cluster, "web@web.test", "127.0.0.4", port))
        believe(web, (OLD, port))
        monkeypatch.setattr(dials, "HEAD_START_S", 0)
        await web.connect(POD)
        assert web.nodes() == [POD]


async def test_the_node_at_a_stated_address_must_prove_its_key(cluster, monkeypatch):
    resolving(monkeypatch, {"pod.test": [OLD]})
    port = reserve_port()
    async with node(cluster, "web@web.test", "127.0.0.4", port) as web:
        async with node(cluster, POD, OLD, port):
            await web.connect(POD)
            web.disconnect(POD)
        pins = dict(web.keys.pins)
        believe(web, (NEW, port))
        async with node(cluster, POD, NEW, port):
            with pytest.raises(AuthError) as raised:
                await web.connect(POD)
        assert raised.value.reason == "key_mismatch"
        assert dict(web.keys.pins) == pins


async def worker(stack, cluster, seed, name, **options):
    """It has no discovery directory, as on another machine."""
    peers = {seed.name: seed.listen_address}
    started = Node(name, **cluster.options(name, discovery_dir=None, peers=peers, **options))
    await stack.enter_async_context(started)
    await started.join(seed.name)
    return started


async def client_that_knows(stack, seed, other, **options):
    peers = {seed.name: seed.listen_address}
    web = client(cookie=COOKIE, discovery_dir=None, peers=peers, contact_nodes=[seed.name], **options)
    await stack.enter_async_context(web)
    await until(lambda: other.name in web.members())
    return web


class Publisher(asyncio.DatagramProtocol):
    """Offers a UDP port under another number to one dialer, as a container does."""

    def __init__(self, inside):
        self.inside, self.outside = inside, None

    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, source):
        if source != self.inside:
            self.outside = source
        self.transport.sendto(data, self.outside if source == self.inside else self.inside)


async def publish(stack, inside, outside):
    transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(lambda: Publisher(inside), outside)
    stack.callback(transport.close)


@pytest.mark.slow
@pytest.mark.parametrize("is_advertised", [True, False])
async def test_a_port_that_is_published_under_another_number(cluster, is_advertised):
    """Without ``advertise_port``, it is found at the dialer's own port."""
    seed, inner, outer = await cluster.node("seed"), reserve_port(), reserve_port()
    async with AsyncExitStack() as stack:
        await publish(stack, ("127.0.0.5", inner), ("127.0.0.6", outer))
        options = {"advertise_port": outer} if is_advertised else {}
        box = await worker(stack, cluster, seed, "box@127.0.0.6", listen_host="127.0.0.5", listen_port=inner, **options)
        through_port = {} if is_advertised else {"listen_port": outer, "on_address": lambda _, address: address}
        web = await client_that_knows(stack, seed, box, **through_port)
        await web.connect(box.name)
        assert web.path_stats(box.name).peer_address == ("127.0.0.6", outer)


async def test_each_slot_advertises_its_own_port(cluster):
    first = reserve_ports(4).start
    options = cluster.options("web", slots=2, listen_port=first, advertise_port=30_000)
    async with Node("web-{slot}@127.0.0.1", **options) as one, Node("web-{slot}@127.0.0.1", **options) as other:
        assert [one.options.advertise_port, other.options.advertise_port] == [30_000, 30_001]


@pytest.mark.parametrize("options", [{}, {"listen_port": 5000, "proto_dist": "inet_tcp"}])
def test_advertise_port_needs_a_chosen_udp_port(options):
    with pytest.raises(ConfigError, match="advertise_port"):
        Node("box@127.0.0.1", advertise_port=4433, cookie=COOKIE, **options)


@pytest.mark.smoke("discovery")
async def test_the_address_of_connect_is_tried_beside_the_stated_one_after_a_restart(cluster):
    seed = await cluster.node("seed")
    async with AsyncExitStack() as stack:
        async with AsyncExitStack() as first_run:
            gpu = await worker(first_run, cluster, seed, "gpu@127.0.0.2")
            web = await client_that_knows(stack, seed, gpu)
            given = gpu.listen_address
            await web.connect(gpu.name, given)
        await until(lambda: gpu.name not in web.members() and gpu.name not in web.nodes())
        stack.enter_context(silent_socket(*given))
        gpu = await worker(stack, cluster, seed, "gpu@127.0.0.2")
        await until(lambda: gpu.name in web.members())
        await web.connect(gpu.name)


@pytest.mark.slow
async def test_a_contact_at_the_usual_port_is_found_past_another_member_and_nobody_logs(cluster, monkeypatch, caplog):
    usual, ours = reserve_port(), reserve_port()
    monkeypatch.setattr("barrel_p2p.net.discovery.lookup.DEFAULT_PORT", usual)
    async with AsyncExitStack() as stack:
        seed = await stack.enter_async_context(node(cluster, "seed@127.0.0.2", "127.0.0.2", usual))
        for name in ("web@127.0.0.2", "web@127.0.0.3"):
            web = await stack.enter_async_context(node(cluster, name, name.partition("@")[2], ours))
            await web.join(seed.name)
        with pytest.raises(NotConnected, match=r"wbe@127\.0\.0\.2 was not found.*web@127\.0\.0\.2 listens there"):
            await web.connect("wbe@127.0.0.2")
    assert warnings_in(caplog) == []


async def test_a_node_listens_on_both_families_if_its_name_has_no_record_yet(cluster, monkeypatch):
    if not socket.has_dualstack_ipv6():
        pytest.skip("this machine has no IPv6")
    resolving(monkeypatch, {})
    async with node(cluster, POD, None, 0) as pod:
        assert pod.listen_address[0] == "::"
        await (await cluster.node("web")).connect(POD, ("127.0.0.1", pod.listen_address[1]))
