"""Two hosts joined by a wire that tests can cut: network namespaces of this machine and a veth pair.

::

    with Wire() as wire:
        subprocess.Popen([*wire.left.inside, "erl", ...])
        wire.cut()    # drops every packet in both directions; neither host is notified
        wire.heal()

The namespaces have no other connection, so nothing leaves the machine. Creating them needs root.
"""

from __future__ import annotations

import itertools
import os
import shutil
import subprocess
from dataclasses import dataclass
from typing import Self

from harness import needs

PREFIX = "barrel_p2p"
_numbers = itertools.count()


@dataclass(frozen=True)
class Host:
    """One end of the wire. ``inside`` is the command in front of a program that runs on this host."""

    namespace: str
    address: str
    device: str

    @property
    def inside(self) -> list[str]:
        return ["ip", "netns", "exec", self.namespace]

    def bring_up(self) -> None:
        do("ip", "-n", self.namespace, "address", "add", f"{self.address}/24", "dev", self.device)
        for device in ("lo", self.device):
            do("ip", "-n", self.namespace, "link", "set", device, "up")


class Namespaces:
    """Network namespaces that exist within a ``with`` block. Subclasses make them in ``_build``."""

    def __init__(self, kind: str) -> None:
        self._name = f"{PREFIX}-{os.getpid()}-{kind}{next(_numbers)}"
        self._added: list[str] = []

    def _build(self) -> None:
        raise NotImplementedError

    def _add(self, namespace: str) -> None:
        do("ip", "netns", "add", namespace)
        self._added.append(namespace)

    def __enter__(self) -> Self:
        skip_without_namespaces()
        clear_away()
        try:
            self._build()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        while self._added:
            _delete(self._added.pop())


class Wire(Namespaces):
    def __init__(self) -> None:
        super().__init__("wire")
        self.left = Host(f"{self._name}a", "10.99.0.1", "wirea")
        self.right = Host(f"{self._name}b", "10.99.0.2", "wireb")
        self._cut: tuple[Host, ...] = ()

    def cut(self, *mute: Host) -> None:
        """Drop all packets that the ``mute`` hosts send from now on, by default both. Not every kernel has netem."""
        self._cut = mute or (self.left, self.right)
        for host in self._cut:
            do("tc", "-n", host.namespace, "qdisc", "add", "dev", host.device, "root", "blackhole")

    def heal(self) -> None:
        for host in self._cut:
            do("tc", "-n", host.namespace, "qdisc", "del", "dev", host.device, "root")
        self._cut = ()

    def take_address(self, host: Host) -> None:
        """Take the address of ``host`` away for good."""
        do("ip", "-n", host.namespace, "address", "del", f"{host.address}/24", "dev", host.device)

    def give_address(self, host: Host, address: str) -> None:
        do("ip", "-n", host.namespace, "address", "add", f"{address}/24", "dev", host.device)

    def _build(self) -> None:
        one, other = self.left, self.right
        for host in (one, other):
            self._add(host.namespace)
        ends = ["dev", one.device, "netns", one.namespace, "type", "veth"]
        do("ip", "link", "add", *ends, "peer", "name", other.device, "netns", other.namespace)
        for host in (one, other):
            host.bring_up()


def do(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise subprocess.CalledProcessError(done.returncode, " ".join(command), done.stdout, done.stderr)
    return done.stdout


def skip_without_namespaces() -> None:
    if why_no_namespaces():
        needs.lacking(needs.NAMESPACES)


def why_no_namespaces() -> str | None:
    if os.geteuid() != 0:
        return "only root can create network namespaces"
    if not (shutil.which("ip") and shutil.which("tc")):
        return "network namespaces need ip and tc (apt-get install iproute2)"
    name = f"{PREFIX}-{os.getpid()}-try"
    try:
        do("ip", "netns", "add", name)
        do("ip", "netns", "delete", name)
    except subprocess.CalledProcessError as error:
        return f"this machine allows no network namespaces: {error.stderr.strip()}"
    return None


def clear_away() -> None:
    """Remove the namespaces of runs that were killed."""
    for line in do("ip", "netns", "list").splitlines():
        name = line.split()[0]
        prefix, _, rest = name.partition("-")
        if prefix == PREFIX and not os.path.exists(f"/proc/{rest.partition('-')[0]}"):
            _delete(name)


def _delete(namespace: str) -> None:
    subprocess.run(["ip", "netns", "delete", namespace], capture_output=True)  # it may be gone already
