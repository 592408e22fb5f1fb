"""Where the programs of a system run: on hosts that are network namespaces of this machine, or on loopback."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

MTU: Final = 1500  # of Ethernet. On loopback our nodes use packets of 64,000 bytes


@dataclass(frozen=True, slots=True)
class Host:
    address: str
    inside: tuple[str, ...] = ()  # the command in front of a program that runs there; it keeps the program's pid


@dataclass(frozen=True, slots=True)
class Network:
    about: str
    hosts: tuple[Host, ...]


HERE: Final = Host("127.0.0.1")
LOOPBACK: Final = Network("on loopback", (HERE,) * 3)


@contextmanager
def three_hosts() -> Iterator[Network]:
    """Three hosts on one switch. Without namespaces, which need root, all three are loopback."""
    sys.path.append(str(Path(__file__).parents[1] / "tests"))
    from harness.net.switch import Switch
    from harness.net.wire import do, why_no_namespaces

    if why := why_no_namespaces():
        print(f"warning: {why}, so loopback stands in for the network", flush=True)
        yield LOOPBACK
        return
    with Switch(3) as switch:
        for host in switch.hosts:
            do("ip", "-n", host.namespace, "link", "set", host.device, "mtu", str(MTU))
        hosts = tuple(Host(host.address, tuple(host.inside)) for host in switch.hosts)
        yield Network(f"between machines (network namespaces, MTU {MTU:,})", hosts)
