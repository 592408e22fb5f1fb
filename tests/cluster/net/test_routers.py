"""Nodes behind a router: narrow links and other ICMP reports end no socket and cost no call."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from harness.net.router import Router
from harness.net.wire import Host
from harness.python import Python
from harness.waiting import block_until

pytestmark = pytest.mark.slow

PREPARE = """
import os, time

class Echo(GenServer):
    async def handle_call(self, request, from_):
        return request

async def answered(count, size):
    '''Make calls in a steady stream, and count the right answers.'''
    async def one(request):
        return await call(("echo", peer), request, timeout=40) == request
    calls = []
    for _ in range(count):
        calls.append(asyncio.create_task(one(os.urandom(size))))
        await asyncio.sleep(0.005)
    return sum(await asyncio.gather(*calls))

async def call_until(stop):
    while not stop.is_set():
        assert await answered(5, 3000) == 5

await Echo.start(name="echo")
"""
HEADERS = {4: 28, 6: 48}  # bytes of IP and UDP


@pytest.fixture(params=[4, 6], ids=["IPv4", "IPv6"])
def router(request: pytest.FixtureRequest) -> Iterator[Router]:
    with Router(request.param) as router:
        yield router


def name_on(host: Host) -> str:
    return f"shop@{host.address.replace(':', '-')}.internal" if ":" in host.address else f"shop@{host.address}"


@contextmanager
def shop(host: Host, other: Host, directory: Path) -> Iterator[Python]:
    options = {
        "name": name_on(host),
        "listen_port": 4433,
        "cookie": "test cookie",
        "data_dir": str(directory / host.namespace),
        "discovery_dir": None,
    }
    if ":" in host.address:
        options |= {"listen_host": "::", "peers": {name_on(other): (other.address, 4433)}}
    with Python(options, host.inside) as node:
        node.eval(PREPARE)
        node.eval(f"peer = '{name_on(other)}'")
        yield node


@contextmanager
def connected(router: Router, directory: Path, capfd: pytest.CaptureFixture[str]) -> Iterator[tuple[Python, Python]]:
    """The dialer and the listener. Neither may lose the connection or log an error."""
    with shop(router.left, router.right, directory) as dialer, shop(router.right, router.left, directory) as listener:
        dialer.eval("await node.connect(peer)")
        block_until(lambda: listener.eval("peer in node.nodes()") == "True")
        for node in (dialer, listener):
            node.eval("node.monitor_nodes()")
        yield dialer, listener
        for node in (dialer, listener):
            node.eval("send(self_pid(), 'no news')")
            assert node.eval("await receive()") == "no news"
    assert capfd.readouterr().err == ""


def all_answer(nodes: tuple[Python, ...], count: int, size: int) -> None:
    for node in nodes:
        node.send(f"await answered({count}, {size})")
    assert [int(node.answer()) for node in nodes] == [count] * len(nodes)


def packet_size(node: Python) -> int:
    return int(node.eval("node.path_stats(peer).mtu"))


@pytest.mark.costly
@pytest.mark.parametrize("mtu", [1280, 1420])
def test_all_calls_are_answered_across_a_narrow_link(
    router: Router, tmp_path: Path, capfd: pytest.CaptureFixture[str], mtu: int
) -> None:
    router.narrow(mtu)
    with connected(router, tmp_path, capfd) as nodes:
        block_until(lambda: router.reports(router.left) and router.reports(router.right))
        all_answer(nodes, 300, 20)
        all_answer(nodes, 3, 2 << 20)
        assert all(1200 <= packet_size(node) <= mtu - HEADERS[router.version] for node in nodes)


@pytest.mark.costly
@pytest.mark.parametrize("size", [1400, 1 << 20], ids=["one packet", "bulk"])
def test_a_path_narrows_while_it_is_in_use(
    router: Router, tmp_path: Path, capfd: pytest.CaptureFixture[str], size: int
) -> None:
    with connected(router, tmp_path, capfd) as nodes:
        nodes[0].eval("await node.migrate_peer(peer)")  # the other tests use the first socket
        block_until(lambda: all(packet_size(node) > 1400 for node in nodes))
        router.narrow(1280)
        for _ in range(10):
            all_answer(nodes, 1, size)
        assert router.reports(router.left) and router.reports(router.right)
        all_answer(nodes, 300, 20)


def test_a_path_narrows_while_the_event_loop_is_blocked(
    router: Router, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """The watcher thread gets the reports, and sends the message in smaller packets."""
    arrived = tmp_path / "arrived"
    with connected(router, tmp_path, capfd) as (dialer, listener):
        block_until(lambda: packet_size(listener) > 1400)
        dialer.eval("register('inbox', self_pid())")
        router.narrow(1280)
        listener.send(
            f"send(('inbox', peer), bytes(500_000))\nwhile not os.path.exists({str(arrived)!r}): time.sleep(0.01)"
        )
        assert dialer.eval("await receive(timeout=40) == bytes(500_000)") == "True"
        arrived.touch()
        listener.answer()
        assert router.reports(router.right)
        all_answer((dialer, listener), 30, 20)


@pytest.mark.parametrize("how", ["prohibit", "unreachable"])
def test_calls_outlast_a_router_that_refuses_for_a_while(
    router: Router, tmp_path: Path, capfd: pytest.CaptureFixture[str], how: str
) -> None:
    with connected(router, tmp_path, capfd) as nodes:
        router.refuse(how)
        for node in nodes:
            node.send("await answered(100, 20)")
        block_until(lambda: router.reports(router.left) and router.reports(router.right))
        router.heal()
        assert [node.answer() for node in nodes] == ["100", "100"]


def test_no_kind_of_report_ends_a_socket_or_costs_a_packet(
    router: Router, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    with connected(router, tmp_path, capfd) as nodes:
        ends = [ast.literal_eval(node.eval("node.path_stats(peer).peer_address")) for node in nodes]
        lost = [node.eval("node.path_stats(peer).lost_packets") for node in nodes]
        for node in nodes:
            node.eval("stop = asyncio.Event(); calling = asyncio.create_task(call_until(stop))")
        router.report_all(*ends)
        for node in nodes:
            node.eval("stop.set(); await calling")
        assert router.reports(router.left) and router.reports(router.right)
        all_answer(nodes, 30, 20)
        assert [node.eval("node.path_stats(peer).lost_packets") for node in nodes] == lost
