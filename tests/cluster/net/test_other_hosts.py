"""Nodes on different hosts (network namespaces): new addresses, deaths, and reports that somebody forges."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from barrel_p2p.support.platform.machine import LINUX
from harness.net.wire import Host, Wire, do
from harness.python import Python

pytestmark = pytest.mark.slow

FORGER = """
import socket, struct, sys, time

def checksum(data):
    total = sum(struct.unpack(f">{len(data) // 2}H", data))
    total = (total >> 16) + (total & 0xFFFF)
    return ~(total + (total >> 16)) & 0xFFFF

victim, port, other, other_port = sys.argv[1], int(sys.argv[2]), sys.argv[3], int(sys.argv[4])
quoted = struct.pack(">BBHHHBBH4s4s", 0x45, 0, 60, 1, 0, 64, 17, 0, socket.inet_aton(victim), socket.inet_aton(other))
quoted += struct.pack(">HHHH", port, other_port, 40, 0)
report = struct.pack(">BBHI", 3, 3, 0, 0) + quoted
report = struct.pack(">BBHI", 3, 3, checksum(report), 0) + quoted
with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as raw:
    raw.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
    raw.bind((sys.argv[5], 0))
    for _ in range(300):
        raw.sendto(report, (victim, 0))
        time.sleep(0.01)
"""

BEHIND_NAT = """
import socket
from barrel_p2p import Node, Way

loop = asyncio.get_running_loop()

def port(forward):
    made = socket.socket(type=socket.SOCK_DGRAM)
    made.bind((node.name.partition("@")[2], 0))
    loop.add_reader(made, lambda: forward(*made.recvfrom(65536)))
    return made

def outwards(packet, source):
    if source not in table:
        table[source] = port(lambda answer, _: inside.sendto(answer, source))
    table[source].sendto(packet, (server.partition("@")[2], 9100))

def forget():
    _, outside = table.popitem()
    loop.remove_reader(outside)
    outside.close()

table, inside, own = {}, port(outwards), socket.socket(type=socket.SOCK_DGRAM)
own.bind(("10.99.0.9", 0))
options = {"cookie": "test cookie", "data_dir": f"{node.options.data_dir}-device", "discovery_dir": None}
device = Node("device@10.99.0.9", on_address=lambda *_: Way(inside.getsockname(), own), **options)
await device.start()
await device.connect(server)
"""

WORKERS = """
from barrel_p2p import client

async def start_worker():
    worker = client(cookie="test cookie", discovery_dir=None, peers=node.options.peers)
    await worker.start()
    await worker.connect(server)
    return worker

def connected():
    return sum(server in worker.nodes() for worker in workers)

workers = [await start_worker() for _ in range(32)]
"""


def node(host: Host, directory: Path, peers: dict[str, tuple[str, int]]) -> Python:
    options = {
        "name": f"node@{host.address}",
        "listen_host": "0.0.0.0",
        "listen_port": 9100,
        "cookie": "test cookie",
        "data_dir": str(directory / host.address),
        "discovery_dir": None,
        "peers": peers,
    }
    return Python(options, host.inside)


@contextmanager
def pair(directory: Path) -> Iterator[tuple[Wire, Python, Python]]:
    """A node on each of two hosts. Each knows where the other one listens."""
    with Wire() as wire:
        peers = {f"node@{host.address}": (host.address, 9100) for host in (wire.left, wire.right)}
        with node(wire.left, directory, peers) as left, node(wire.right, directory, peers) as right:
            yield wire, left, right


def test_a_process_that_is_killed_on_another_host_is_noticed_soon(tmp_path: Path) -> None:
    with pair(tmp_path) as (_, left, right):
        left.eval(f"await node.connect('{right.name}'); node.monitor_nodes()")
        right.kill()
        assert "nodedown" in left.eval("await receive(timeout=20)"), "the tick time is a minute"


@pytest.mark.skipif(not LINUX, reason="only on Linux do the nodes of a machine share their reports")
def test_all_nodes_of_a_machine_notice_a_kill_with_the_reports_of_a_few(tmp_path: Path) -> None:
    with pair(tmp_path) as (wire, left, right):
        # After the first six reports, the next would come when the connections have timed out.
        do(*wire.right.inside, "sh", "-c", "echo 60000 > /proc/sys/net/ipv4/icmp_ratelimit")
        left.eval(f"server = '{right.name}'\n{WORKERS}")
        right.kill()
        left.eval("async with asyncio.timeout(20):\n    while connected(): await asyncio.sleep(0.05)")
        left.eval("for worker in workers: await worker.stop()")


def test_a_report_about_one_path_ends_no_connection_that_answers(tmp_path: Path) -> None:
    """One worker gets reports instead of answers, as from a firewall that rejects its packets."""
    with pair(tmp_path) as (wire, left, right):
        left.eval(f"server = '{right.name}'\n{WORKERS}")
        port = left.eval("workers[0].path_stats(server).local_address[1]")
        do(*wire.right.inside, "ip", "rule", "add", "dport", port, "blackhole")
        ends = [wire.left.address, port, wire.right.address, "9100", wire.right.address]
        subprocess.run([*wire.left.inside, sys.executable, "-c", FORGER, *ends], check=True)
        left.eval("while server in workers[0].nodes(): await asyncio.sleep(0.05)")
        assert left.eval("connected()") == "31"
        left.eval("for worker in workers: await worker.stop()")


@pytest.mark.slow
def test_a_feed_survives_a_nat_that_forgets_its_table(tmp_path: Path) -> None:
    """The NAT refuses the feed until the silent receiver pings from its new port."""
    with pair(tmp_path) as (wire, left, right):
        wire.give_address(wire.left, "10.99.0.9")
        left.eval(f"server = '{right.name}'\n{BEHIND_NAT}")
        right.eval("device = 'device@10.99.0.9'; await node.ping(device); node.monitor_nodes()")
        left.eval("await asyncio.sleep(0.5); await device.ping(server); await asyncio.sleep(0.1); forget()")
        right.eval(
            "while device in node.nodes() and not node.path_stats(device).migrations:\n"
            "    send(('feed', device), 1); await asyncio.sleep(0.02)"
        )
        assert right.eval("device in node.nodes() and await node.ping(device)") == "True"
        left.eval("await device.stop()")


def test_forged_reports_end_no_living_connection(tmp_path: Path) -> None:
    with pair(tmp_path) as (wire, left, right):
        left.eval(f"await node.connect('{right.name}'); node.monitor_nodes()")
        port = left.eval(f"node.path_stats('{right.name}').local_address[1]")
        ends = [wire.left.address, port, wire.right.address, "9100"]
        forge = [*wire.left.inside, sys.executable, "-c", FORGER, *ends]
        subprocess.run([*forge, wire.right.address], check=True)
        left.eval("try: raise AssertionError(await receive(timeout=1))\nexcept TimeoutError: pass")
        assert left.eval(f"await node.ping('{right.name}')") == "True"
        wire.cut()
        if LINUX:  # other systems don't say who sent a report
            subprocess.run([*forge, "10.99.0.254"], check=True)  # a firewall on the way, which rejects packets
            left.eval("try: raise AssertionError(await receive(timeout=0.1))\nexcept TimeoutError: pass")
        subprocess.run([*forge, wire.right.address], check=True)  # with silence, those of the peer's host are believed
        assert "nodedown" in left.eval("await receive(timeout=5)")


@pytest.mark.skipif(not LINUX, reason="only Linux reports new addresses")
@pytest.mark.parametrize("dialer", ["left", "right"])
def test_a_host_gets_another_address_and_nothing_is_lost(tmp_path: Path, dialer: str) -> None:
    """Both nodes send all the time. Only the dialer can move a connection, and the host of either node may move."""
    with pair(tmp_path) as (wire, left, right):
        one, other = (left, right) if dialer == "left" else (right, left)
        one.eval(f"await node.connect('{other.name}')")
        for here, there in ((left, right), (right, left)):
            here.eval(
                "register('sink', self_pid()); node.monitor_nodes(); sent = 0\n"
                "async def flood():\n"
                "    global sent\n"
                f"    while True: send(('sink', '{there.name}'), sent); sent += 1; await asyncio.sleep(0.001)\n"
            )
        for here in (left, right):
            here.eval("flooding = spawn(flood)")
        wire.take_address(wire.left)
        wire.give_address(wire.left, "10.99.0.7")
        left.eval(f"while not node.path_stats('{right.name}').migrations: await asyncio.sleep(0.05)")
        wire.give_address(wire.left, "10.99.0.8")  # another change, which concerns no connection
        left.eval("await asyncio.sleep(0.5); exit(flooding, 'kill'); await asyncio.sleep(0.1)")
        right.eval("exit(flooding, 'kill'); await asyncio.sleep(0.1)")
        for here, there in ((left, right), (right, left)):
            count = int(there.eval("sent"))
            assert count > 20
            here.eval(f"assert [await receive(timeout=5) for _ in range({count})] == list(range({count}))")
