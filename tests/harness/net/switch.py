"""Hosts on one switch that loses or delays chosen packets: network namespaces of this machine, joined by a bridge.

::

    with Switch(3) as switch:
        subprocess.Popen([*switch.hosts[0].inside, "python3", ...])
        switch.lose(0, to={1, 2})       # cuts the way from the first host to the others, not the way back
        switch.lose(1, share=0.1)       # every tenth packet of the second host
        switch.lose(0)                  # all is well again
        switch.shape(2, Shape(delay=0.04, mbit=8))  # the way to the third host is long and slow

The switch drops packets silently, as a network does. Nobody gets an error, not even the sender.
"""

from __future__ import annotations

import itertools
import json
import subprocess
import sys
from collections.abc import Collection

from harness import needs
from harness.net import slow_link
from harness.net.slow_link import Shape
from harness.net.wire import Host, Namespaces, do


class Switch(Namespaces):
    def __init__(self, size: int, mtu: int = 1500) -> None:
        super().__init__("switch")
        self._middle = self._name
        self._mtu = str(mtu)
        self.hosts = [Host(f"{self._name}-{number}", f"10.99.0.{number + 1}", "eth0") for number in range(size)]
        self._next = itertools.count(size + 1)
        self._links: dict[int, subprocess.Popen[str]] = {}
        self._shaped: set[int] = set()

    def lose(self, source: int, *, to: Collection[int] = (), share: float = 0.0) -> None:
        """Lose all packets from one host to some others, and a random share of its other packets.

        Not every kernel has netem, so this is a packet filter in the bytecode of BPF.
        """
        pass_on = 5 + len(to)
        program = [
            "40 0 0 12",  # the protocol
            f"21 0 {pass_on - 2} 2048",  # only IPv4 is lost: the hosts keep the Ethernet addresses of each other
            "48 0 0 5",  # the last byte of the receiver's Ethernet address
            *(f"21 {pass_on - index} 0 {number}" for index, number in enumerate(sorted(to), 3)),
            "32 0 0 4294963256",  # a random number of 32 bits
            f"53 0 1 {int(share * 0xFFFFFFFF)}",
            "6 0 0 0",  # pass
            "6 0 0 2",  # drop
        ]
        bytecode = f"{len(program)},{','.join(program)}"
        where = ["dev", f"port{source}", "ingress", "pref", "1", "handle", "1", "protocol", "all"]
        do("tc", "-n", self._middle, "filter", "replace", *where, "bpf", "direct-action", "bytecode", bytecode)

    def shape(self, number: int, shape: Shape | None) -> None:
        """Send the packets for one host over a link of this shape. ``None`` takes the direct way again."""
        port = f"port{number}"
        tc = ["tc", "-n", self._middle, "filter"]
        where = ["dev", port, "egress", "pref", "1", "protocol", "ip"]
        if shape is None:
            if number in self._shaped:
                self._shaped.remove(number)
                do(*tc, "delete", *where)
            return
        if number not in self._links:
            command = ["ip", "netns", "exec", self._middle, sys.executable, "-IS", slow_link.__file__, port]
            self._links[number] = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        link = self._links[number]
        assert link.stdin is not None and link.stdout is not None
        print(json.dumps(shape), file=link.stdin, flush=True)
        assert link.stdout.readline(), f"the slow link of {port} has ended"
        if number not in self._shaped:
            self._shaped.add(number)
            do("ip", "-n", self._middle, "link", "set", f"{port}-slow", "txqueuelen", "10000", "up")
            everything = ["u32", "match", "u32", "0", "0"]
            do(*tc, "add", *where, *everything, "action", "mirred", "egress", "redirect", "dev", f"{port}-slow")

    def narrow(self, number: int, mtu: int) -> None:
        """Drop longer packets from and to one host. Its own interface keeps its MTU."""
        do("ip", "-n", self._middle, "link", "set", f"port{number}", "mtu", str(mtu))
        for host in self.hosts:  # a bridge would pass a batch of any size, so the hosts must split their batches
            do("ip", "-n", host.namespace, "link", "set", host.device, "gso_max_segs", "1")

    def move(self, number: int) -> None:
        """Take the address of a host away for good, and give the host a new one."""
        old = self.hosts[number]
        new = self.hosts[number] = Host(old.namespace, f"10.99.0.{next(self._next)}", old.device)
        do("ip", "-n", old.namespace, "address", "del", f"{old.address}/24", "dev", old.device)
        do("ip", "-n", old.namespace, "address", "add", f"{new.address}/24", "dev", old.device)

    def filter(self, number: int, rules: str) -> None:
        """Add rules of nftables to a host."""
        command = [*self.hosts[number].inside, needs.program("nft"), "-f", "-"]
        subprocess.run(command, input=rules, text=True, check=True)

    def add_container(self, number: int, *, inner_port: int, outer_port: int) -> int:
        """Add a container to a host, and publish one UDP port as Docker does. Return its number among the hosts.

        Its ``address`` is that of its host. The containers of different hosts have the same inner addresses.
        """
        host = self.hosts[number]
        container = Host(f"{self._name}-{len(self.hosts)}", host.address, "eth0")
        index = sum(other.address == host.address for other in self.hosts)
        network, device = f"172.17.{index}", f"docker{index}"
        self._add(container.namespace)
        ends = [device, "netns", host.namespace, "type", "veth", "peer", "name", "eth0", "netns", container.namespace]
        do("ip", "link", "add", *ends)
        Host(host.namespace, f"{network}.1", device).bring_up()
        Host(container.namespace, f"{network}.2", "eth0").bring_up()
        do("ip", "-n", container.namespace, "route", "add", "default", "via", f"{network}.1")
        do(*host.inside, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        publish = f"ip daddr {host.address} udp dport {outer_port} dnat to {network}.2:{inner_port}"
        self.filter(
            number,
            f"""table ip {device} {{
                chain from_others {{ type nat hook prerouting priority -100; {publish}; }}
                chain from_host {{ type nat hook output priority -100; {publish}; }}
                chain to_others {{ type nat hook postrouting priority 100; ip saddr {network}.2 masquerade; }}
            }}""",
        )
        self.hosts.append(container)
        return len(self.hosts) - 1

    def add_public_network(self, number: int) -> None:
        """Give a host a second address, with the default route. No other host can reach that address."""
        namespace = self.hosts[number].namespace
        do("ip", "-n", namespace, "link", "add", "public", "type", "veth", "peer", "name", "internet")
        Host(namespace, f"198.51.100.{number + 1}", "public").bring_up()
        do("ip", "-n", namespace, "link", "set", "internet", "up")
        do("ip", "-n", namespace, "route", "add", "default", "via", "198.51.100.254")

    def _build(self) -> None:
        self._add(self._middle)
        do("ip", "-n", self._middle, "link", "add", "switch", "type", "bridge")
        do("ip", "-n", self._middle, "link", "set", "switch", "up")
        for number, host in enumerate(self.hosts):
            self._plug_in(number, host)

    def _plug_in(self, number: int, host: Host) -> None:
        port = f"port{number}"
        self._add(host.namespace)
        end = ["dev", host.device, "address", f"02:00:00:00:00:{number:02x}", "netns", host.namespace]
        do("ip", "link", "add", *end, "mtu", self._mtu, "type", "veth", "peer", "name", port, "netns", self._middle)
        do("ip", "-n", self._middle, "link", "set", port, "mtu", self._mtu, "master", "switch", "up")
        do("tc", "-n", self._middle, "qdisc", "add", "dev", port, "clsact")
        host.bring_up()

    def __exit__(self, *_: object) -> None:
        while self._links:
            self._links.popitem()[1].communicate()
        super().__exit__()
