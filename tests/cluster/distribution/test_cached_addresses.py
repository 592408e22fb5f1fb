"""A member that has just started is reached at the address that its neighbours see, whatever DNS says."""

import asyncio
import socket
from contextlib import AsyncExitStack

import pytest

from barrel_p2p import AuthError, Node, client
from barrel_p2p.distribution.connect import dials
from harness.cluster import COOKIE
from harness.internals import kernel_of
from harness.net.discovery import resolving
from harness.net.ports import reserve_port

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
    """A client that looks for the pod by DNS. Nobody dials a client, so it has to dial the pod itself."""
    peers = {POD: ("pod.test", port), seed.name: seed.listen_address}
    return client(cookie=COOKIE, discovery_dir=None, peers=peers, contact_nodes=[seed.name], setup_timeout_ms=NEVER_MS)


def silent_socket(host, port):
    silent = socket.socket(type=socket.SOCK_DGRAM)
    silent.bind((host, port))
    return silent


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


async def test_a_dial_that_waits_at_the_old_address_uses_a_later_hint(cluster, monkeypatch):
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


@pytest.mark.parametrize("hinted_address", ["is silent", "has another node"])
async def test_dns_still_works_if_the_hinted_address(cluster, monkeypatch, hinted_address):
    resolving(monkeypatch, {"pod.test": [NEW]})
    port = reserve_port()
    async with AsyncExitStack() as stack:
        if hinted_address == "is silent":
            stack.enter_context(silent_socket(OLD, port))
        else:
            await stack.enter_async_context(node(cluster, "other@other.test", OLD, port))
        await stack.enter_async_context(node(cluster, POD, NEW, port))
        web = await stack.enter_async_context(node(cluster, "web@web.test", "127.0.0.4", port))
        kernel_of(web).carrier.hint_for = lambda name: (OLD, port)
        monkeypatch.setattr(dials, "HEAD_START_S", 0)
        await web.connect(POD)
        assert web.nodes() == [POD]


async def test_the_node_at_a_hinted_address_must_prove_its_key(cluster, monkeypatch):
    resolving(monkeypatch, {"pod.test": [OLD]})
    port = reserve_port()
    async with node(cluster, "web@web.test", "127.0.0.4", port) as web:
        async with node(cluster, POD, OLD, port):
            await web.connect(POD)
            web.disconnect(POD)
        pins = dict(web.keys.pins)
        kernel_of(web).carrier.hint_for = lambda name: (NEW, port)
        async with node(cluster, POD, NEW, port):
            with pytest.raises(AuthError) as raised:
                await web.connect(POD)
        assert raised.value.reason == "key_mismatch"
        assert dict(web.keys.pins) == pins
