"""Byte streams beside asyncio's TLS streams, and a forwarded port beside ``ssh -L``, between two hosts.

    python -m benchmarks streams [--rounds 5] [--seconds 0.7] [--idle 10000] [--json PATH]

The hosts are network namespaces with an MTU of 1,500. All Python programs use uvloop. The systems take turns at each
row of each round, after a warm-up. A round trip is the median of its sample.

- **Byte streams.** A client and a server are two OS processes. Opening a stream needs no handshake, but TLS makes a new
  connection each time.
- **A forwarded port.** The same client and server use blocking sockets, and each tunnel has two OS processes between
  them. OpenSSH has its default ciphers.
- **Idle streams.** Each has a handler that waits for its next request. Another pair of nodes has no streams.
"""

from __future__ import annotations

import argparse
import tempfile
from collections import defaultdict
from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final

from benchmarks import page
from benchmarks.messages.certificates import write_certificates
from benchmarks.streams import ssh
from benchmarks.streams.plan import TABLES
from benchmarks.support.child import Child, python
from benchmarks.support.figures import summary
from benchmarks.support.hosts import LOOPBACK, Host, switched
from benchmarks.support.publishing import LOCAL, Record, has_defaults, our_version

TIMEOUT_S: Final = 120.0


class Systems:
    """The running programs. ``clients`` has the one of each system that takes the commands."""

    def __init__(self, stack: ExitStack, near: Host, far: Host, idle_streams: int) -> None:
        self._stack = stack
        self._directory = directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._idle_servers: dict[str, Child] = {}
        self.clients: dict[str, Child] = {}
        write_certificates(directory / "authority", directory / "certificate", directory / "key", [far.address])
        for system, kind in (("ours", "stream"), ("tls", "tls")):
            _, where = self._start(f"{kind}_server", far)
            self.clients[system], _ = self._start(f"{kind}_client", near, *where)

        _, (server_port,) = self._start("tcp_server", far)
        _, exposer = self._start("exposer", far, server_port)
        _, port = self._start("forwarder", near, *exposer)
        self.clients["forward"], _ = self._start("tcp_client", near, *port)
        if not ssh.why_missing():
            ssh_port = ssh.forward(stack, directory, near, far, server_port)
            self.clients["ssh"], _ = self._start("tcp_client", near, ssh_port)

        for system in ("crowded", "empty"):
            self._idle_servers[system], where = self._start("idle_server", far, system)
            self.clients[system], _ = self._start("idle_client", near, *where)
        self.clients["crowded"].ask(f"open {idle_streams}", TIMEOUT_S)

    def sample(self, system: str, work: str, seconds: float) -> float:
        if work == "memory_mb":
            return _resident_mb(self.clients[system]) + _resident_mb(self._idle_servers[system])
        return self.clients[system].ask(f"{work} {seconds}", TIMEOUT_S)[0]

    def _start(self, role: str, host: Host, *where: str) -> tuple[Child, list[str]]:
        command = python("streams.program", role, str(self._directory), host.address, *where)
        child = Child(role, [*host.inside, *command])
        self._stack.callback(child.stop)
        return child, child.wait_ready()


def _resident_mb(child: Child) -> float:
    _, _, rest = Path(f"/proc/{child.pid}/status").read_text().partition("VmRSS:")
    return int(rest.split()[0]) * 1024 / 1e6


def main(rounds: int, seconds: float, idle_streams: int) -> dict[str, Any]:
    samples: dict[tuple[str, str], list[float]] = defaultdict(list)
    with ExitStack() as stack:
        network = stack.enter_context(switched(2))
        systems = Systems(stack, network.hosts[0], network.hosts[1], idle_streams)
        turns = [
            (work, system)
            for table in TABLES
            for work in table.rows
            for system in table.systems
            if system in systems.clients
        ]
        for work, system in turns:
            systems.sample(system, work, seconds / 4)
        for work, system in turns * rounds:
            samples[work, system].append(systems.sample(system, work, seconds))
    missing = ssh.why_missing()
    versions = {"barrel_p2p": our_version(), "uvloop": version("uvloop")}
    return {
        "network": network.about,
        "runs": rounds,
        "versions": versions if missing else versions | {"OpenSSH": ssh.version()},
        "left_out": {"ssh": missing} if missing else {},
        "rows": [{"work": work, "system": system, **summary(values)} for (work, system), values in samples.items()],
    }


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Measures byte streams beside TLS, and a forwarded port beside SSH.")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=0.7, help="of each sample")
    parser.add_argument("--idle", type=int, default=10_000, help="the number of idle streams, at most 10,000")
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    record = Record("streams", given.json, full_size=has_defaults(parser, given))
    figures = main(given.rounds, given.seconds, given.idle)
    if figures["network"] == LOOPBACK.about and given.json is None:
        record.path = LOCAL / record.path.name
    print(page.streams(figures))
    record.write(figures)
