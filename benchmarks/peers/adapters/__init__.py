"""One module for each library. To add a library, subclass ``Adapter`` and name the class in ``plan.SYSTEMS``."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.support.hosts import HERE, free_tcp_ports
from benchmarks.support.program import call_rate

SECRET: Final = "a benchmark"
POLL_INTERVAL_S: Final = 0.02  # for a library that has no event for a change

Report = Callable[[str], None]


class Service:
    """Each server echoes calls and counts one-way messages."""

    def __init__(self) -> None:
        self._received = 0

    def answer(self, payload: bytes) -> bytes:
        """An empty request asks for the count."""
        return payload or self._received.to_bytes(8)

    def receive(self, message: object) -> None:
        self._received += 1


SERVICE: Final = Service()  # one for the program, because casty finds an actor only at the top level of a module


class Adapter(ABC):
    """One side of a pair: a server calls ``serve``, and a client calls ``connect``."""

    #: ``connect`` sets it to the library's own function where it can, so that no wrapper is measured.
    call: Callable[[bytes], Awaitable[bytes]]

    def __init__(self, stack: AsyncExitStack, directory: Path) -> None:
        self.stack = stack
        self.directory = directory
        self.address = f"{HERE.address}:{free_tcp_ports(1)[0]}"

    @abstractmethod
    async def serve(self) -> None:
        """Offer ``SERVICE`` at ``self.address``."""

    @abstractmethod
    async def connect(self, server: str) -> None:
        """Return when calls reach the server at that address."""

    @abstractmethod
    async def send(self, payload: bytes, count: int) -> None:
        """Send ``count`` one-way messages."""

    @abstractmethod
    async def watch(self, report: Report) -> None:
        """Call ``report`` with a name of ``System.reports`` when the library gives that sign of a lost server."""

    async def call_rate(self, payload: bytes, seconds: float, callers: int) -> float:
        return await call_rate(partial(self.call, payload), seconds, callers=callers)


def certificate_files(directory: Path) -> tuple[Path, Path, Path]:
    """The authority, the certificate and the key."""
    return directory / "authority.pem", directory / "certificate.pem", directory / "key.pem"


async def send_without_waiting(send: Callable[[bytes], object], payload: bytes, count: int) -> None:
    for _ in range(count):
        send(payload)
    await asyncio.sleep(0)
