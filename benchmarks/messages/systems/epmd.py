"""An epmd of our own on a free port, so that one that already runs here is left alone."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterable

from benchmarks.support.child import Daemon
from benchmarks.support.hosts import HERE, Host, free_tcp_ports


class Epmd(Daemon):
    def __init__(self, host: Host = HERE, port: int = 0, program: str = "epmd") -> None:
        self.port = port or free_tcp_ports(1)[0]
        command = [*host.inside, program, "-port", str(self.port)]
        super().__init__("epmd", [*command, "-address", host.address])
        try:
            end = time.monotonic() + 10
            while subprocess.run([*command, "-names"], capture_output=True, timeout=10).returncode:
                if time.monotonic() > end:
                    raise TimeoutError(f"epmd does not listen on {host.address}:{self.port}")
                time.sleep(0.02)
        except BaseException:
            self.stop()
            raise


def on_each(hosts: Iterable[Host], program: str) -> list[Epmd]:
    """They have the same port, because a node asks the epmd of another host at the port of its own."""
    port, started = free_tcp_ports(1)[0], []
    try:
        for host in dict.fromkeys(hosts):
            started.append(Epmd(host, port, program))
    except BaseException:
        for epmd in started:
            epmd.stop()
        raise
    return started
