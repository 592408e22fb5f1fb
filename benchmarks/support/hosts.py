"""Where the programs of a system run: on hosts that are network namespaces of this machine, or on loopback."""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Final

MTU: Final = 1500  # of Ethernet. On loopback our nodes use packets of 64,000 bytes
JUMBO_MTU: Final = 9000  # of many data centres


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
def switched(count: int, mtu: int = MTU) -> Iterator[Network]:
    """Hosts on one switch. Without namespaces, which need root, all of them are loopback."""
    switch = f"barrel-bench-{os.getpid()}"
    with ExitStack() as stack:
        try:
            _add_namespace(stack, switch)
        except (OSError, subprocess.CalledProcessError):
            print("warning: namespaces need root and iproute2, so loopback stands in for the network", flush=True)
            network = Network(LOOPBACK.about, (HERE,) * count)
        else:
            _ip(f"-n {switch} link add switch up type bridge")
            hosts = tuple(_add_host(stack, switch, number, mtu) for number in range(1, count + 1))
            network = Network(f"between network namespaces, MTU {mtu:,}", hosts)
        yield network


def free_tcp_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server((HERE.address, 0))).getsockname()[1] for _ in range(count)]


def _add_host(stack: ExitStack, switch: str, number: int, mtu: int) -> Host:
    name, address = f"{switch}-{number}", f"10.88.0.{number}"
    _add_namespace(stack, name)
    _ip(f"-n {name} link add uplink mtu {mtu} type veth peer name port{number} netns {switch}")
    _ip(f"-n {switch} link set port{number} mtu {mtu} master switch up")
    _ip(f"-n {name} address add {address}/24 dev uplink")
    for device in ("lo", "uplink"):
        _ip(f"-n {name} link set dev {device} up")
    return Host(address, ("ip", "netns", "exec", name))


def _add_namespace(stack: ExitStack, name: str) -> None:
    _ip(f"netns add {name}")
    stack.callback(_ip, f"netns delete {name}")


def _ip(command: str) -> None:
    subprocess.run(["ip", *command.split()], check=True)
