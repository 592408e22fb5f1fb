"""Two hosts behind a router that answers with ICMP: network namespaces of this machine, over IPv4 or IPv6.

::

    with Router(version=6) as router:
        subprocess.Popen([*router.left.inside, "python3", ...])
        router.narrow(1280)           # longer packets get "fragmentation needed" or "packet too big"
        router.refuse("prohibit")     # all packets get "administratively prohibited"
        router.heal()

The hosts' own links keep an MTU of 1500, so the hosts learn of a change only from the reports.
"""

from __future__ import annotations

import sys
from typing import Literal

from harness.net import icmp
from harness.net.wire import Host, Namespaces, do


class Router(Namespaces):
    def __init__(self, version: Literal[4, 6]) -> None:
        super().__init__("router")
        self.version = version
        self._middle = self._name
        self._net, self._bits = ("10.99.{}.{}", 24) if version == 4 else ("fd99:{}::{}", 64)
        self.left, self.right = (Host(f"{self._middle}-{side}", self._net.format(side, 2), "eth0") for side in (1, 2))
        self._sides = {1: self.left, 2: self.right}

    def narrow(self, mtu: int) -> None:
        for side, host in self._sides.items():
            self._ip(self._middle, f"route replace {host.address} dev port{side} mtu lock {mtu}")

    def refuse(self, how: Literal["prohibit", "unreachable"]) -> None:
        """Answer all packets with a report. The rule matches only forwarded packets, so the reports find their way."""
        for side in self._sides:
            self._ip(self._middle, f"rule add pref 10 iif port{side} {how}")

    def heal(self) -> None:
        for _ in self._sides:
            self._ip(self._middle, "rule del pref 10")

    def report_all(self, sender: tuple[str, int], receiver: tuple[str, int]) -> None:
        """Send every kind of report to both ends of a flow, also the kinds that Linux itself never sends."""
        ends = [str(part) for part in (*sender, *receiver)]
        do("ip", "netns", "exec", self._middle, sys.executable, "-P", icmp.__file__, *ends)

    def reports(self, host: Host) -> int:
        """Count the reports of undeliverable packets that have reached a host."""
        counters = ["IcmpInDestUnreachs", "Icmp6InDestUnreachs", "Icmp6InPktTooBigs"]
        lines = do(*host.inside, "nstat", "--ignore", "--noupdate", "--zeros", *counters).splitlines()
        return sum(int(line.split()[1]) for line in lines if line.startswith("Icmp"))

    def _ip(self, namespace: str, command: str) -> None:
        do("ip", f"-{self.version}", "-n", namespace, *command.split())

    def _build(self) -> None:
        self._add(self._middle)
        forwarding = "ipv4/ip_forward" if self.version == 4 else "ipv6/conf/all/forwarding"
        do("ip", "netns", "exec", self._middle, "sh", "-c", f"echo 1 > /proc/sys/net/{forwarding}")
        for side, host in self._sides.items():
            self._plug_in(side, host)

    def _plug_in(self, side: int, host: Host) -> None:
        port, gateway = f"port{side}", self._net.format(side, 1)
        self._add(host.namespace)
        self._ip(self._middle, f"link add {port} type veth peer name {host.device} netns {host.namespace}")
        for namespace, device, address in ((self._middle, port, gateway), (host.namespace, host.device, host.address)):
            if self.version == 6:  # without duplicate address detection, the addresses work at once
                setting = f"/proc/sys/net/ipv6/conf/{device}/accept_dad"
                do("ip", "netns", "exec", namespace, "sh", "-c", f"echo 0 > {setting}")
            self._ip(namespace, f"address add {address}/{self._bits} dev {device}")
            self._ip(namespace, f"link set {device} up")
            self._ip(namespace, "link set lo up")
        self._ip(host.namespace, f"route add default via {gateway}")
