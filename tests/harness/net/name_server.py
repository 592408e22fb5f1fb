"""A real name server, Debian's dnsmasq, on a host of the test network.

::

    with Switch(2) as switch, NameServer(switch.hosts[0], tmp_path) as server:
        server.set_addresses({"db.shop.test": ["10.99.0.2"]})
        subprocess.Popen([*with_files(switch.hosts[1], {"/etc/resolv.conf": resolv_conf}), "python3", ...])

The server knows only the records that it was given, and asks no other server.
"""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Self

from harness import needs
from harness.net.wire import Host
from harness.waiting import block_until


def with_files(host: Host, files: Mapping[str, Path]) -> list[str]:
    """The command in front of a program that runs on ``host``, and sees ``files`` in the place of the system's."""
    mounts = "".join(f"{shlex.join(['mount', '--bind', str(ours), theirs])} && " for theirs, ours in files.items())
    return [*host.inside, "unshare", "--mount", "sh", "-c", f'{mounts}exec "$@"', "sh"]


class NameServer:
    """Listens on the address of ``host``. ``records`` are options of dnsmasq, such as ``srv-host=NAME,TARGET,PORT``."""

    def __init__(self, host: Host, directory: Path, records: Iterable[str] = ()) -> None:
        self._host = host
        self._records = [f"--{record}" for record in records]
        self._addresses = directory / "dnsmasq.hosts"
        self._log = directory / "dnsmasq.log"

    def set_addresses(self, addresses: Mapping[str, Iterable[str]]) -> None:
        """Replace all address records, and wait until the server has them."""
        self._addresses.write_text("".join(f"{one} {name}\n" for name, some in addresses.items() for one in some))
        readings = self._readings()
        self._process.send_signal(signal.SIGHUP)
        self._wait_for(readings + 1)

    def _readings(self) -> int:
        return self._log.read_text().count(f"read {self._addresses}")

    def _wait_for(self, readings: int) -> None:
        block_until(lambda: self._readings() >= readings or self._process.poll() is not None, 60)
        assert self._readings() >= readings, self._log.read_text()

    def __enter__(self) -> Self:
        program = needs.program("dnsmasq")
        self._addresses.write_text("")
        options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"]
        options += ["--bind-interfaces", f"--listen-address={self._host.address}", f"--addn-hosts={self._addresses}"]
        with self._log.open("w") as log:
            command = [*self._host.inside, program, *options, *self._records]
            self._process = subprocess.Popen(command, stderr=log, env=os.environ | {"LC_ALL": "C"})
        try:
            self._wait_for(1)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()
