"""Notices that this host gets or loses an IP address: a cable is pulled, or a VPN starts."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable
from typing import Final

from barrel_p2p.support.clock import LoopClock, Timers
from barrel_p2p.support.platform.forks import keep_from_children
from barrel_p2p.support.platform.readers import Readers
from barrel_p2p.support.platform.sockets import address_reports

SETTLE_SECONDS: Final = 0.1  # one change brings several reports, and a new address comes after the old one went


class HostWatch:
    """Calls ``changed`` soon after each change. Only Linux reports changes; elsewhere nothing happens."""

    def __init__(self, changed: Callable[[], None]) -> None:
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        self._readers = Readers(self._loop)
        self._socket: socket.socket | None = None
        self._timers = Timers(LoopClock(self._loop))
        with contextlib.suppress(OSError):  # some sandboxes refuse such sockets
            self._socket = address_reports()
            if self._socket is not None:
                self._readers.add(self._socket.fileno(), self._readable)
                keep_from_children(self)

    def descriptors(self) -> list[int]:
        return self._readers.descriptors()

    def _readable(self) -> None:
        assert self._socket is not None
        with contextlib.suppress(OSError):  # nothing more, or reports were lost: this one tells enough
            while self._socket.recv(65536):
                pass
        self._timers.ensure("report", SETTLE_SECONDS, self._changed)

    def close(self) -> None:
        self._timers.close()
        if self._socket is not None:
            self._readers.clear()
            self._socket.close()
            self._socket = None


def source_address(peer: tuple[str, int]) -> str | None:
    """The address from which this host would send to ``peer`` now, or None if there is no way."""
    family = socket.AF_INET6 if ":" in peer[0] else socket.AF_INET
    with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect(peer)  # sends nothing
        return str(probe.getsockname()[0])
    return None


def has_address(address: str) -> bool:
    """Whether this host still has an address."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
        return True
