"""Nodes as users run them: each in an OS process, on a machine of its own, with default options.

::

    @pytest.mark.machines(3)  # two without the mark
    async def test_something(site):
        seed, other = await site.cluster(2)
        assert await other.do("placement.members") == [seed.name, other.name]

The machines are network namespaces on a switch. A node gets a cookie, a port and the first node as its contact.
It needs no ``init``.

Times in the documentation are checked by the order of events, or as lower bounds. Waits have a generous limit.
"""

from __future__ import annotations

import asyncio
import itertools
import signal
import socket
from collections import defaultdict
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from guarantees import program
from guarantees.promises import Broken
from harness import waiting
from harness.net.switch import Switch
from harness.net.wire import do
from harness.os_process import Fork

COOKIE = "the cookie of the guarantees"
PORT = 4433  # where nodes look for a name that they don't know
LEASE_S = 10  # the default


class Host:
    """A running node. ``heard`` has what its processes have reported, also after its death."""

    name: Any

    def __init__(self, machine: int, directory: Path) -> None:
        self.machine = machine
        self.directory = directory
        self.heard: dict[str, list[Any]] = defaultdict(list)
        self._answers: dict[int, asyncio.Future[Any]] = {}
        self._numbers = itertools.count()

    async def start(self, namespace: str, *how: Any) -> None:
        near, far = socket.socketpair()
        with far:
            self._process = await asyncio.to_thread(Fork, program.main, far, namespace, self.directory, *how)
        reader, self._writer = await asyncio.open_connection(sock=near)
        self._listening = asyncio.create_task(self._listen(reader))
        await until(lambda: self.heard["ready"] or self._listening.done())
        [(self.name,)] = self.heard["ready"]

    async def _listen(self, reader: asyncio.StreamReader) -> None:
        async for what, details in program.read(reader):
            if what == "answer":
                if not (answer := self._answers.pop(details[0])).done():
                    answer.set_result(details[1:])
            else:
                self.heard[what].append(details)
            if what == "log":
                print(f"machine {self.machine}:", *details)
        for answer in self._answers.values():
            if not answer.done():
                answer.set_result((None, "the node has ended"))

    async def do(self, function: str | Callable[..., Any], *args: Any, **options: Any) -> Any:
        """Run a function of ``program``, or a method of the node such as ``"election.resign"``."""
        assert not self._listening.done(), f"{self.name} has ended"
        number = next(self._numbers)
        answer = self._answers[number] = asyncio.get_running_loop().create_future()
        program.write(self._writer, (number, function, args, options))
        result, error = await answer
        assert error is None, f"{function} on {self.name}: {error}"
        return result

    def firsts(self, what: str) -> list[Any]:
        """The first detail of each report of a kind."""
        return [details[0] for details in self.heard[what]]

    def freeze(self) -> None:
        self._process.signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._process.signal(signal.SIGCONT)

    async def stop(self) -> None:
        """Shut the node down gracefully."""
        program.write(self._writer, "stop")
        await self._hear_the_rest()
        assert await self._process.ended() == 0

    async def kill(self) -> None:
        await self._process.kill()
        await self._hear_the_rest()

    async def _hear_the_rest(self) -> None:
        await asyncio.shield(self._listening)
        self._writer.close()


class Site:
    """Machines on one switch."""

    def __init__(self, switch: Switch, directory: Path) -> None:
        self.switch = switch
        self.directory = directory
        self.started: list[Host] = []

    def name(self, machine: int) -> str:
        return f"shop-{machine}@{self.switch.hosts[machine].address}"

    async def start(
        self,
        machine: int,
        first: Callable[[Any], Any] = program.nothing,
        *,
        name: str | None = None,
        ahead_s: float = 0,
        **options: Any,
    ) -> Host:
        """Start the node of a machine, with its old disk. ``first`` runs before the program's first ``await``."""
        options = {"listen_port": PORT, "contact_nodes": [self.name(0)], "auto_init": True, **options}
        return await self._start(machine, ahead_s, name or self.name(machine), options, first)

    async def client(self, machine: int, first: Callable[[Any], Any] = program.nothing, **options: Any) -> Host:
        """Start a client. By default, it joins through the node of its machine."""
        return await self._start(machine, 0, None, {"contact_nodes": [self.name(machine)], **options}, first)

    async def _start(self, machine: int, ahead_s: float, name: Any, options: dict[str, Any], first: Any) -> Host:
        host = Host(machine, self.directory / f"machine-{machine}")
        host.directory.mkdir(exist_ok=True)
        self.started.append(host)
        await host.start(self.switch.hosts[machine].namespace, ahead_s, name, {"cookie": COOKIE, **options}, first)
        return host

    async def cluster(self, size: int, first: Callable[[Any], Any] = program.nothing, **options: Any) -> list[Host]:
        """Start the first machines, and wait until their nodes know each other."""
        hosts = [await self.start(0, first, **options)]
        hosts += await asyncio.gather(*(self.start(machine, first, **options) for machine in range(1, size)))
        await together(hosts)
        return hosts

    def split(self, some: Iterable[Host], others: Iterable[Host]) -> None:
        """Lose all packets between two groups."""
        one, other = {host.machine for host in some}, {host.machine for host in others}
        for sources, targets in ((one, other), (other, one)):
            for source in sources:
                self.switch.lose(source, to=targets)

    def heal(self) -> None:
        for machine in range(len(self.switch.hosts)):
            self.switch.lose(machine)

    def throttle(self, host: Host, rate: str) -> None:
        machine = self.switch.hosts[host.machine]
        bucket = ["tbf", "rate", rate, "burst", "64k", "latency", "250ms"]
        do("tc", "-n", machine.namespace, "qdisc", "add", "dev", machine.device, "root", *bucket)


async def each(hosts: Iterable[Host], function: str | Callable[..., Any], *args: Any, **options: Any) -> list[Any]:
    return await asyncio.gather(*(host.do(function, *args, **options) for host in hosts))


async def together(hosts: list[Host]) -> None:
    """Wait until each of the nodes counts exactly these as members."""
    names = {host.name for host in hosts}

    async def all_know_each_other() -> bool:
        return all(set(members) == names for members in await each(hosts, "placement.members"))

    await until(all_know_each_other, 80)


async def until(condition: Callable[[], Any], seconds: float = 40) -> None:
    """The conditions ask the nodes, so they are polled less often."""
    await waiting.until(condition, seconds, step=0.1)


async def comes_to_hold(condition: Callable[[], Any], seconds: float, otherwise: str) -> None:
    """The same as ``holds``, for a guarantee that takes time."""
    if not await waiting.within(seconds, condition):
        raise Broken(otherwise)
