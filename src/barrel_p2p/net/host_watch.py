"""Notices that this host gets or loses an IP address or a route: a cable is pulled, or a VPN starts."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable
from typing import Final

from barrel_p2p.net.tcp_dial import family_of
from barrel_p2p.support.clock import LoopClock, Timers
from barrel_p2p.support.platform.forks import keep_from_children
from barrel_p2p.support.platform.readers import Readers
from barrel_p2p.support.platform.sockets import address_reports, route_reports

SETTLE_SECONDS: Final = 0.1  # one change brings several reports, and a new address comes after the old one went
ROUTES_SETTLE_SECONDS: Final = 0.25  # a host of containers changes its routes all the time
MAX_REPORTS: Final = 1000  # in one turn of the event loop; more than a socket's buffer holds
#: Between equal routes, Linux may choose by the port, and each probe has another port. So many probes miss one of two
#: sources practically never, and one of eight once in 5,000 times. A miss costs only a needless move.
MAX_PROBES: Final = 64
DISCARD_PORT: Final = 9


class HostWatch:
    """Calls a function soon after each change. Only Linux reports changes; elsewhere nothing happens."""

    def __init__(self, addresses_changed: Callable[[], None], routes_changed: Callable[[], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._readers = Readers(self._loop)
        self._sockets: list[socket.socket] = []
        self._timers = Timers(LoopClock(self._loop))
        self._subscribe(address_reports, SETTLE_SECONDS, addresses_changed)
        self._subscribe(route_reports, ROUTES_SETTLE_SECONDS, routes_changed)
        keep_from_children(self)

    def descriptors(self) -> list[int]:
        return [*self._readers.descriptors(), *(reports.fileno() for reports in self._sockets)]

    def close(self) -> None:
        self._timers.close()
        self._readers.clear()
        while self._sockets:
            self._sockets.pop().close()

    def _subscribe(
        self, open_reports: Callable[[], socket.socket | None], settle_s: float, changed: Callable[[], None]
    ) -> None:
        """The socket isn't watched while a change settles. So a burst costs as much as a single report."""
        try:
            reports = open_reports()
        except OSError:  # some sandboxes refuse such sockets
            return
        if reports is None:
            return

        def reported() -> None:
            self._readers.remove(reports.fileno())
            self._timers.ensure(reports, settle_s, settled)

        def settled() -> None:
            _discard(reports)
            self._readers.add(reports.fileno(), reported)
            changed()

        self._sockets.append(reports)
        self._readers.add(reports.fileno(), reported)


def _discard(reports: socket.socket) -> None:
    """Empty a socket. Its reports don't matter, because the caller looks at the host itself."""
    for _ in range(MAX_REPORTS):
        try:
            reports.recv(1)
        except BlockingIOError:
            return
        except OSError:  # the kernel has dropped reports
            continue


def source_address(peer: tuple[str, int], *preferred: str | None) -> str | None:
    """An address from which this host would send to ``peer`` now, or None if there is no way.

    If several addresses are possible, it is the first of ``preferred`` that is among them.
    """
    found = [_probe(peer)]
    while preferred and found[-1] not in (None, preferred[0]) and len(found) < MAX_PROBES:
        found.append(_probe(peer))
    return next((source for source in preferred if source and source in found), found[0])


def has_address(address: str) -> bool:
    """Whether this host still has an address. A bind is no proof, because of ``ip_nonlocal_bind``."""
    try:
        with socket.socket(family_of(address), socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
            probe.connect((address, DISCARD_PORT))  # IPv4 finds no route from a foreign address.
    except OSError:
        return False
    return ":" not in address or _probe((address, DISCARD_PORT)) == address  # RFC 6724, section 5, rule 1


def _probe(peer: tuple[str, int]) -> str | None:
    with contextlib.suppress(OSError), socket.socket(family_of(peer[0]), socket.SOCK_DGRAM) as probe:
        probe.connect(peer)  # sends nothing
        return str(probe.getsockname()[0])
    return None
