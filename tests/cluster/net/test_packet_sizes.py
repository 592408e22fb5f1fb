"""Packets are as large as the path, and a narrower path costs no message and no connection."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from harness.net.switch import Switch
from harness.net.wire import Host, do, skip_without_namespaces
from harness.python import Python
from harness.waiting import block_until

pytestmark = pytest.mark.slow

JUMBO = 9000
ETHERNET = 1500
PREPARE = """
async def echo():
    while True:
        send(*await receive())

async def exchange():
    messages = [bytes([number]) * 100_000 for number in range(20)]
    for message in messages:
        send(("echo", peer), (self_pid(), message))
    for message in messages:
        assert await receive(timeout=40) == message, "a message or the connection was lost"

register("echo", spawn(echo))
[peer] = node.nodes()
node.monitor_nodes()
"""


@pytest.fixture
def switch() -> Iterator[Switch]:
    skip_without_namespaces()
    with Switch(2, mtu=JUMBO) as switch:
        yield switch


@contextmanager
def connected(directory: Path, hosts: list[Host], *prefix: str) -> Iterator[tuple[Python, Python]]:
    def start(name: str, host: Host, **options: object) -> Python:
        options |= {"cookie": "test cookie", "discovery_dir": None, "setup_timeout_ms": 30_000}
        options |= {"name": f"{name}@{host.address}", "data_dir": str(directory / name)}
        return Python(options, [*host.inside, *prefix])

    peers = {f"other@{hosts[1].address}": (hosts[1].address, 4433)}
    with start("dialer", hosts[0], peers=peers) as dialer, start("other", hosts[1], listen_port=4433) as other:
        dialer.eval(f"await node.connect('{other.name}')")
        for node in (dialer, other):
            node.eval(PREPARE)
        yield dialer, other


def set_mtu(host: Host, mtu: int) -> None:
    do(*host.inside, "ip", "link", "set", host.device, "mtu", str(mtu))


def packet_size(node: Python) -> int:
    return int(node.eval("node.path_stats(peer).mtu"))


def until_packets_fill(mtu: int, nodes: tuple[Python, Python]) -> None:
    block_until(lambda: all(mtu - 100 < packet_size(node) < mtu for node in nodes), 60)


@pytest.mark.costly
@pytest.mark.parametrize("change", ["hop", "interface", "migration"])
def test_jumbo_frames_are_used_until_the_path_shrinks(switch: Switch, tmp_path: Path, change: str) -> None:
    with connected(tmp_path, switch.hosts) as nodes:
        dialer = nodes[0]
        until_packets_fill(JUMBO, nodes)
        dialer.eval("await exchange()")
        switch.narrow(0, ETHERNET)
        if change == "interface":
            set_mtu(switch.hosts[0], ETHERNET)
        elif change == "migration":
            switch.move(0)
            dialer.eval("await node.migrate_peer(peer, timeout=30)")
        dialer.eval("await exchange()")
        assert all(packet_size(node) < ETHERNET for node in nodes)


def test_probes_find_a_hop_that_drops_jumbo_frames_in_silence(switch: Switch, tmp_path: Path) -> None:
    switch.narrow(0, ETHERNET)
    with connected(tmp_path, switch.hosts) as nodes:
        nodes[0].eval("await exchange()")
        until_packets_fill(ETHERNET, nodes)


def test_no_probe_is_larger_than_the_route(switch: Switch, tmp_path: Path) -> None:
    for host in switch.hosts:
        set_mtu(host, 1400)
    with connected(tmp_path, switch.hosts) as nodes:
        until_packets_fill(1400, nodes)
        for node in nodes:
            assert node.eval("node._kernel.connections.channels[peer].connection.stats()['mtu_probes_lost']") == "0"


@pytest.mark.parametrize(("mtu", "portable"), [(4000, 0), (16_384, 1)], ids=["Linux", "macOS"])
def test_packets_fit_a_narrow_loopback(switch: Switch, tmp_path: Path, mtu: int, portable: int) -> None:
    loopback = Host(switch.hosts[0].namespace, "127.0.0.1", "lo")
    set_mtu(loopback, mtu)
    with connected(tmp_path, [loopback, loopback], "env", f"_BARREL_PORTABLE={portable}") as nodes:
        assert [packet_size(node) for node in nodes] == [mtu - 48] * 2
        nodes[0].eval("await exchange()")
