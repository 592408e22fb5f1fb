"""Our own nodes: a pair in two OS processes over QUIC and over TCP."""

from __future__ import annotations

import shutil
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from benchmarks.messages.plan import PAIR_WORKS
from benchmarks.messages.systems.epmd import Epmd
from benchmarks.messages.systems.pair import Pair
from benchmarks.support.child import Child, python
from benchmarks.support.hosts import LOOPBACK, Network
from benchmarks.support.publishing import our_version

COOKIE: Final = "bench-cookie"


class Ours:
    name: str
    works: tuple[str, ...]
    alone = False

    def __init__(self, network: Network = LOOPBACK) -> None:
        self.network = network

    def missing(self) -> str | None:
        return import_fault("barrel_p2p")

    def versions(self) -> dict[str, str]:
        return {"barrel_p2p": our_version()}


class OursQuic(Ours):
    name = "ours_quic"
    works = (*PAIR_WORKS, "stream")

    def start(self, directory: Path) -> Pair:
        return start_pair(self.network, directory, "barrel_p2p", free_udp_ports(2), ())


class OursTcp(Ours):
    """The carrier that stock Erlang nodes speak, with an epmd of its own: beside `otp_tcp`, the same protocol."""

    name = "ours_tcp"
    works = PAIR_WORKS

    def missing(self) -> str | None:
        return super().missing() or (None if shutil.which("epmd") else "no epmd on this machine (Debian: erlang-base)")

    def start(self, directory: Path) -> Pair:
        epmd = Epmd()
        return start_pair(LOOPBACK, directory, "inet_tcp", [epmd.port, epmd.port], (epmd,))


class OursTyped(Ours):
    """The calls of `ours_quic`, through a handle to a ``@method``."""

    name = "ours_typed"
    works = ("call_1", "call_50")

    def start(self, directory: Path) -> Pair:
        return start_pair(self.network, directory, "barrel_p2p", free_udp_ports(2), (), "typed")


def systems() -> list[Ours]:
    return [OursQuic(), OursTcp(), OursTyped()]


def start_pair(
    network: Network, directory: Path, carrier: str, ports: Sequence[int], extra: tuple[Child, ...], *flags: str
) -> Pair:
    """``ports`` are those of the two nodes, or over TCP the one of their epmd, twice."""
    started = list(extra)
    names = [f"bench_{side}@{host.address}" for side, host in zip("ab", network.hosts, strict=False)]
    try:
        for me, other in ((0, 1), (1, 0)):
            argv = [
                *python("messages.ours.peer"), carrier, names[me], str(ports[me]),
                names[other], str(ports[other]), str(directory / "ab"[me]), COOKIE, *flags,
            ]  # fmt: skip
            started.append(Child(names[me], [*network.hosts[me].inside, *argv]))
            started[-1].wait_ready()
        return Pair(started[-2], started[-1], extra)
    except BaseException:
        for child in started:
            child.stop()
        raise


def import_fault(module: str) -> str | None:
    """Why the module can't be imported by the Python that runs the benchmark."""
    done = subprocess.run([sys.executable, "-c", f"import {module}"], capture_output=True, text=True)
    return None if done.returncode == 0 else f"cannot import {module}: {done.stderr.strip().splitlines()[-1]}"


def free_udp_ports(count: int) -> list[int]:
    probes = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in range(count)]
    try:
        for probe in probes:
            probe.bind(("127.0.0.1", 0))
        return [int(probe.getsockname()[1]) for probe in probes]
    finally:
        for probe in probes:
            probe.close()
