"""Publish/subscribe on three hosts: a publisher and two subscribers.

A broker runs on the publisher's host, so its messages cross the network once, as ours do.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path
from typing import Final

from benchmarks.messages.plan import MEDIUM_BYTES, PUBLISHED_BYTES, Sizes, warm_up
from benchmarks.messages.systems.ours import COOKIE, Ours, free_udp_ports, import_fault
from benchmarks.support.child import Child, Daemon, python
from benchmarks.support.hosts import Network, free_tcp_ports

ROLES: Final = ("publisher", "subscriber", "subscriber")


class Trio:
    """The three programs, which speak as ``topic.py`` says."""

    def __init__(self, name: str, commands: Iterable[list[str]], broker: Daemon | None = None) -> None:
        self._started: list[Child] = [broker] if broker else []
        try:
            for role, command in zip(ROLES, commands, strict=True):
                self._started.append(Child(f"{name} {role}", command))
                self._started[-1].wait_ready()
        except BaseException:
            self.close()
            raise
        self.publisher, *self.subscribers = self._started[-len(ROLES) :]

    def run(self, work: str, sizes: Sizes) -> list[float]:
        self.rate(warm_up(sizes.published), sizes)
        return [self.rate(sizes.published, sizes)]

    def rate(self, count: int, sizes: Sizes) -> float:
        """Messages a second, from the first ``publish`` until both subscribers have all."""
        for subscriber in self.subscribers:
            subscriber.ask(f"expect {count}", sizes.timeout)
        (start,) = self.publisher.ask(f"publish {count} {PUBLISHED_BYTES} {sizes.batch}", sizes.timeout)
        return count / (max(subscriber.ask("arrived", sizes.timeout)[0] for subscriber in self.subscribers) - start)

    def close(self) -> None:
        for child in self._started[-len(ROLES) :] + self._started[: -len(ROLES)]:  # a publisher awaits its subscribers
            child.stop()


class OursTopic(Ours):
    name = "ours_quic"
    works = ("pubsub",)

    def start(self, directory: Path) -> Trio:
        return _our_trio(self.network, directory)


class OursListen(OursTopic):
    name = "ours_listen"

    def start(self, directory: Path) -> Trio:
        return _our_trio(self.network, directory / self.name, ("publisher", "listener", "listener"))


class OursStuck(Ours):
    name = "ours_quic"
    works = ("stuck",)

    def start(self, directory: Path) -> Stuck:
        return Stuck(self.network, directory)


@dataclass(frozen=True, slots=True)
class Stuck:
    """Has nodes of its own: a publisher that has worked before would use memory that it already has."""

    network: Network
    directory: Path

    def run(self, work: str, sizes: Sizes) -> list[float]:
        with closing(_our_trio(self.network, self.directory)) as trio:
            trio.rate(sizes.batch, sizes)  # now the publisher knows both subscribers
            before, frozen = resident_bytes(trio.publisher.pid), trio.subscribers[0].pid
            os.kill(frozen, signal.SIGSTOP)
            try:
                (limit,) = trio.publisher.ask(f"flood {sizes.stuck_ms} {MEDIUM_BYTES}", sizes.timeout)
                return [(resident_bytes(trio.publisher.pid, peak=True) - before) / limit * 100]
            finally:
                os.kill(frozen, signal.SIGCONT)

    def close(self) -> None:
        """Nothing stays between two works."""


def _our_trio(network: Network, directory: Path, roles: tuple[str, ...] = ROLES) -> Trio:
    names = [f"bench_{number}@{host.address}" for number, host in enumerate(network.hosts)]
    ports = [str(port) for port in free_udp_ports(len(ROLES))]
    program = python("messages.ours.pubsub")
    commands = [
        [*host.inside, *program, role, name, port, names[0], ports[0], str(directory / name), COOKIE]
        for host, role, name, port in zip(network.hosts, roles, names, ports, strict=True)
    ]
    return Trio("ours_quic", commands)


@dataclass(frozen=True, slots=True)
class Broker:
    name: str
    server: str  # the program, and Debian's package
    arguments: tuple[str, ...]
    ready: str  # in its log, once it listens
    packages: tuple[tuple[str, str], ...]  # distribution and module
    network: Network
    works = ("pubsub",)
    alone = False

    def missing(self) -> str | None:
        if self._program() is None:
            return f"no {self.server} on this machine (Debian: apt-get install {self.server})"
        return next(filter(None, (import_fault(module) for _, module in self.packages)), None)

    def versions(self) -> dict[str, str]:
        said = subprocess.run([str(self._program()), "--version"], capture_output=True, text=True).stdout
        number = re.search(r"\d+(\.\d+)+", said)
        return {self.server: number[0] if number else "unknown"} | {name: version(name) for name, _ in self.packages}

    def start(self, directory: Path) -> Trio:
        first, port = self.network.hosts[0], str(free_tcp_ports(1)[0])
        arguments = [text.format(address=first.address, port=port, directory=directory) for text in self.arguments]
        broker = Daemon(self.server, [*first.inside, str(self._program()), *arguments])
        try:
            broker.wait_for(self.ready)
        except BaseException:
            broker.stop()
            raise
        client = python(f"messages.rivals.{self.name}_topic")
        places = zip(self.network.hosts, ROLES, strict=True)
        return Trio(self.name, [[*host.inside, *client, role, first.address, port] for host, role in places], broker)

    def _program(self) -> str | None:
        return shutil.which(self.server) or shutil.which(self.server, path="/usr/sbin")


def systems(network: Network) -> list[OursTopic | OursStuck | Broker]:
    nats = ("--addr", "{address}", "--port", "{port}")
    redis = ("--bind", "{address}", "--port", "{port}", "--dir", "{directory}", "--save", "")
    if network.hosts[0].inside:  # Redis would turn away the other hosts, and nobody else reaches this network
        redis += ("--protected-mode", "no")
    redis_py = (("redis", "redis"), ("hiredis", "hiredis"))
    return [
        OursTopic(network),
        OursListen(network),
        OursStuck(network),
        Broker("nats", "nats-server", nats, "Server is ready", (("nats-py", "nats"),), network),
        Broker("redis", "redis-server", redis, "Ready to accept connections", redis_py, network),
    ]


def resident_bytes(pid: int, *, peak: bool = False) -> int:
    with open(f"/proc/{pid}/status") as status:
        return next(int(line.split()[1]) * 1024 for line in status if line.startswith("VmHWM" if peak else "VmRSS"))
