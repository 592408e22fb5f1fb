"""Connections follow the routes of their host. A laptop has two links to a hub, in network namespaces."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p.net.host_watch import ROUTES_SETTLE_SECONDS
from barrel_p2p.support.platform.machine import LINUX
from harness.net.wire import Namespaces, do
from harness.python import Python
from harness.waiting import block_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not LINUX, reason="only Linux reports routes")]

HUB, LAPTOP, PORT = "hub@hub", "laptop@laptop", 9100


@dataclass(frozen=True)
class Family:
    flag: str
    pattern: str
    prefix: int
    everywhere: str

    def address(self, link: int, host: int) -> str:
        return self.pattern.format(link, host)


IPV4, IPV6 = Family("-4", "10.{}.0.{}", 24, "0.0.0.0"), Family("-6", "fd00:1{}::{}", 64, "::")


class Uplinks(Namespaces):
    """The hub has its address on no link. With IPv4, it drops packets whose source doesn't fit their link."""

    def __init__(self, family: Family) -> None:
        super().__init__("uplinks")
        self.family = family
        self.hub, self.laptop = f"{self._name}h", f"{self._name}l"
        self.hub_address = family.address(0, 1)

    def ip(self, command: str, namespace: str | None = None) -> None:
        do("ip", self.family.flag, "-n", namespace or self.laptop, *command.split())

    def set(self, namespace: str, setting: str, value: int) -> None:
        do("ip", "netns", "exec", namespace, "sh", "-c", f"echo {value} > /proc/sys/net/ipv4/conf/all/{setting}")

    def route(self, link: int, more: str = "") -> None:
        self.ip(f"route replace {self.hub_address} via {self.family.address(link, 1)} {more}")

    def source(self, link: int) -> str:
        return self.family.address(link, 2)

    def _build(self) -> None:
        no_delay = "nodad" if self.family is IPV6 else ""
        for namespace in (self.hub, self.laptop):
            self._add(namespace)
            self.ip("link set lo up", namespace)
        self.set(self.hub, "rp_filter", 1)
        self.set(self.laptop, "arp_announce", 2)  # else the hub drops ARP requests with the other link's source
        self.ip(f"address add {self.hub_address} dev lo {no_delay}", self.hub)
        for link in (1, 2):
            self.ip(f"link add way{link} type veth peer name way{link} netns {self.hub}")
            for host, namespace in enumerate((self.hub, self.laptop), 1):
                address = f"{self.family.address(link, host)}/{self.family.prefix}"
                self.ip(f"link set way{link} addrgenmode none", namespace)  # A late address would cause a look.
                self.ip(f"address add {address} dev way{link} {no_delay}", namespace)
                if self.family is IPV6:  # for the discovery of neighbours
                    self.ip(f"address add fe80::{host}/64 dev way{link} nodad", namespace)
                self.ip(f"link set way{link} up", namespace)
            self.ip(f"route add {self.source(link)} dev way{link} src {self.hub_address}", self.hub)
        self.ip(f"route add default via {self.family.address(1, 1)}")


@contextmanager
def nodes(directory: Path, family: Family = IPV4, **of_laptop: Any) -> Iterator[tuple[Uplinks, Python, Python]]:
    with Uplinks(family) as net:
        peers = {HUB: (net.hub_address, PORT), LAPTOP: (net.source(1), PORT)}

        def start(name: str, namespace: str, more: dict[str, Any]) -> Python:
            options = {"name": name, "listen_host": family.everywhere, "listen_port": PORT, "peers": peers, **more}
            options |= {"cookie": "test cookie", "data_dir": str(directory / name), "discovery_dir": None}
            return Python(options, ["ip", "netns", "exec", namespace])

        with start(HUB, net.hub, {}) as hub, start(LAPTOP, net.laptop, of_laptop) as laptop:
            hub.eval("async def echo(stream):\n  async for piece in stream: await stream.write(piece)")
            hub.eval("node.streams.register_acceptor('echo', echo)")
            yield net, hub, laptop


def open_stream(laptop: Python) -> None:
    laptop.eval(f"stream = await node.streams.open('echo', '{HUB}')")
    assert_echo(laptop)


def assert_echo(laptop: Python) -> None:
    laptop.eval("await stream.write(b'x'); assert await asyncio.wait_for(stream.read(1), 20) == b'x'")


def source_of(laptop: Python) -> str:
    return laptop.eval(f"node.path_stats('{HUB}').local_address[0]")


def count_looks(laptop: Python) -> None:
    """``looks`` then counts how often the node has looked at its routes, and ``probes`` has the hosts asked for."""
    laptop.eval(
        "from barrel_p2p.distribution.connect import migration\n"
        "from barrel_p2p.net import host_watch\n"
        "looks, probes, discard, ask = [], [], host_watch._discard, migration.source_address\n"
        "host_watch._discard = lambda reports: (looks.append(1), discard(reports))\n"
        "migration.source_address = lambda peer, *more: (probes.append(peer), ask(peer, *more))[1]"
    )


@contextmanager
def noticed(laptop: Python) -> Iterator[None]:
    """After the block, wait until the node has looked at the change, and has had time to move."""
    laptop.eval("looks.clear()")
    yield
    laptop.eval("while not looks: await asyncio.sleep(0.01)")
    laptop.eval(f"await asyncio.sleep({ROUTES_SETTLE_SECONDS})")


@pytest.mark.parametrize("family", [IPV4, IPV6], ids=["IPv4", "IPv6"])
@pytest.mark.parametrize("dialer", ["laptop", "hub"])
def test_a_connection_follows_routes_rules_and_links(tmp_path: Path, family: Family, dialer: str) -> None:
    with nodes(tmp_path, family) as (net, hub, laptop):
        if dialer == "hub":
            hub.eval(f"await node.connect('{LAPTOP}')")
        open_stream(laptop)
        moves: list[int] = []

        def assert_moves_to(link: int) -> None:
            moves.append(link)
            block_until(lambda: hub.eval(f"node.path_stats('{LAPTOP}').migrations") == str(len(moves)))
            assert_echo(laptop)
            assert source_of(laptop) == net.source(link)

        net.route(1, "table 7")
        net.route(2)
        assert_moves_to(2)
        net.ip("rule add table 7 priority 10")
        assert_moves_to(1)
        net.ip("rule del priority 10")
        assert_moves_to(2)
        net.ip("link set way2 down")
        assert_moves_to(1)


def test_a_connection_follows_when_its_next_hop_is_removed(tmp_path: Path) -> None:
    with nodes(tmp_path) as (net, _, laptop):
        net.ip("nexthop add id 2 via 10.2.0.1 dev way2")
        net.ip(f"route add {net.hub_address} nhid 2")
        count_looks(laptop)
        with noticed(laptop):
            net.ip("route add blackhole 10.9.0.0/16")
        open_stream(laptop)
        assert source_of(laptop) == net.source(2)
        net.ip("nexthop del id 2")  # Linux drops the route, and reports only the next hop.
        block_until(lambda: source_of(laptop) == net.source(1))
        assert_echo(laptop)


def test_between_equal_uplinks_only_the_loss_of_its_own_moves_a_connection(tmp_path: Path) -> None:
    with nodes(tmp_path) as (net, _, laptop):
        do("ip", "netns", "exec", net.laptop, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/fib_multipath_hash_policy")
        net.set(net.hub, "rp_filter", 2)
        net.ip("route replace default nexthop via 10.1.0.1 nexthop via 10.2.0.1")
        open_stream(laptop)
        count_looks(laptop)
        for container in range(6):
            with noticed(laptop):
                net.ip(f"route add blackhole 10.9.0.{container}")
        assert laptop.eval(f"node.path_stats('{HUB}').migrations") == "0"
        other = 2 if source_of(laptop) == net.source(1) else 1
        net.route(other)
        block_until(lambda: source_of(laptop) == net.source(other))
        assert_echo(laptop)


@pytest.mark.parametrize("family", [IPV4, IPV6], ids=["IPv4", "IPv6"])
def test_a_floating_address_that_has_gone_counts_as_lost(tmp_path: Path, family: Family) -> None:
    with nodes(tmp_path, family) as (net, _, laptop):
        setting = f"/proc/sys/net/ipv{family.flag[1]}/ip_nonlocal_bind"
        do("ip", "netns", "exec", net.laptop, "sh", "-c", f"echo 1 > {setting}")
        floating = f"{family.address(1, 7)}/{family.prefix} dev way1"
        laptop.eval("from barrel_p2p.net.host_watch import has_address")
        net.ip(f"address add {floating} {'nodad' if family is IPV6 else ''}")
        assert laptop.eval(f"has_address('{family.address(1, 7)}')") == "True"
        net.ip(f"address del {floating}")
        assert laptop.eval(f"has_address('{family.address(1, 7)}')") == "False"


def test_a_route_that_comes_during_a_failing_move_is_followed(tmp_path: Path) -> None:
    with nodes(tmp_path) as (net, _, laptop):
        net.ip("address add 10.3.0.2/32 dev way1")  # The hub has no route back.
        laptop.eval("from barrel_p2p.distribution.connect import migration; migration.FOLLOW_SECONDS = 1.5")
        open_stream(laptop)
        net.route(1, "src 10.3.0.2")
        block_until(lambda: source_of(laptop) == "10.3.0.2")
        net.route(2)
        block_until(lambda: source_of(laptop) == net.source(2))
        assert_echo(laptop)


def test_a_busy_host_pays_one_probe_for_a_burst_and_repeats_no_failed_move(tmp_path: Path) -> None:
    with nodes(tmp_path) as (net, hub, laptop):
        net.ip("address add 10.3.0.2/32 dev lo")
        net.route(1, "src 10.1.0.2")
        laptop.eval("from barrel_p2p.distribution.connect import migration; migration.FOLLOW_SECONDS = 0.05")
        laptop.eval(f"await asyncio.sleep({2 * ROUTES_SETTLE_SECONDS})")
        open_stream(laptop)
        count_looks(laptop)
        with noticed(laptop):
            net.route(1, "src 10.3.0.2")
        block_until(lambda: source_of(laptop) == net.source(1))
        burst = tmp_path / "routes"
        burst.write_text("".join(f"route add 10.9.{n // 250}.{n % 250} dev way2\n" for n in range(2000)))
        laptop.eval("probes.clear()")
        with noticed(laptop):
            net.ip(f"-batch {burst}")
        assert laptop.eval("len(probes) == len(looks) < 100") == "True"
        assert hub.eval(f"node.path_stats('{LAPTOP}').migrations") == "0"


#: Gives a running node a hook that notes its calls. A function is no JSON, so it can not be among the options.
HOOK = """
import socket
asked, own = [], socket.socket(type=socket.SOCK_DGRAM)
own.bind(('10.1.0.2', 0))
object.__setattr__(node.options, 'on_address', lambda name, address: asked.append(name) or {})
"""


@pytest.mark.parametrize("choice", ["Way(address, own)", "('10.1.0.1', address[1])"], ids=["a socket", "a relay"])
def test_the_way_that_a_hook_has_chosen_stays(tmp_path: Path, choice: str) -> None:
    with nodes(tmp_path) as (net, _, laptop):
        laptop.eval(HOOK.format(choice))
        open_stream(laptop)
        count_looks(laptop)
        with noticed(laptop):
            net.route(2)
        assert laptop.eval(f"len(asked), node.path_stats('{HUB}').migrations") == "(1, 0)"


@pytest.mark.costly
@pytest.mark.parametrize("why", ["it listens on one address", "the hub has dialled another", "the hub has a socket"])
def test_an_accepted_connection_stays_where_somebody_has_put_it(tmp_path: Path, why: str) -> None:
    options = {"listen_host": "10.1.0.2"} if why == "it listens on one address" else {}
    with nodes(tmp_path, **options) as (net, hub, laptop):
        net.set(net.hub, "rp_filter", 2)
        if why == "the hub has dialled another":
            net.ip("address add 10.1.0.3/24 dev way1")
            net.route(1, "src 10.1.0.3")
        if why == "the hub has a socket":
            hub.eval(HOOK.format("Way(address, own)").replace("10.1.0.2", net.hub_address))
        hub.eval(f"await node.connect('{LAPTOP}')")
        open_stream(laptop)
        count_looks(laptop)
        laptop.eval("dials = []; object.__setattr__(node.options, 'on_address', lambda _, to: dials.append(to) or to)")
        with noticed(laptop):
            net.route(2)
        assert_echo(laptop)
        assert hub.eval(f"node.path_stats('{LAPTOP}').migrations") == "0"
        has_shown_its_address = laptop.eval("bool(dials)") == "True"
        assert has_shown_its_address == (why == "the hub has a socket"), "only the hub knows of its socket"
