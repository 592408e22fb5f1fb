"""Waiting for sockets on any event loop, and what else differs about sockets."""

from __future__ import annotations

import asyncio
import ipaddress
import os
import socket
import struct
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, Protocol
from weakref import WeakValueDictionary

from barrel_p2p.support.platform.machine import LINUX

if sys.platform == "linux":
    import fcntl

#: Ends the advice "choose a listen_port" for a port that this user may not bind.
ALLOWED_PORTS: Final = "that Windows hasn't reserved" if sys.platform == "win32" else "of 1024 or more"
#: For each send. Without them, a peer that has left kills a program that has restored SIGPIPE.
SEND_FLAGS: Final[int] = getattr(socket, "MSG_NOSIGNAL", 0)
_OTHER_LOOPBACKS: Final = ipaddress.IPv4Address("127.66.0.1")  # far from those that people choose for their servers
# The groups of linux/rtnetlink.h; Python names none of them.
_LINKS: Final = 0x1
_IPV4_ADDRESSES: Final = 0x10
_IPV4_ROUTES: Final = 0x40
_IPV4_RULES: Final = 0x80
_IPV6_ADDRESSES: Final = 0x100
_IPV6_ROUTES: Final = 0x400
_IPV6_RULES: Final = 0x40000
_NEXT_HOPS: Final = 0x8000_0000
# From linux/tcp.h. A Python that was built with old headers doesn't name it.
_NOTSENT_LOWAT: Final = 25 if sys.platform == "linux" else getattr(socket, "TCP_NOTSENT_LOWAT", None)
_SIOCOUTQNSD: Final = 0x894B  # from linux/sockios.h: the number of unsent bytes


class Watcher(Protocol):
    """These methods of an event loop. Remove a socket before you close it."""

    def add_reader(self, fd: int, callback: Callable[..., object], /, *args: Any) -> None: ...
    def add_writer(self, fd: int, callback: Callable[..., object], /, *args: Any) -> None: ...
    def remove_reader(self, fd: int, /) -> object: ...
    def remove_writer(self, fd: int, /) -> object: ...


_selectors: WeakValueDictionary[asyncio.AbstractEventLoop, Watcher] = WeakValueDictionary()


def watcher_of(loop: asyncio.AbstractEventLoop) -> Watcher:
    """Return the loop itself, or a substitute if it can't watch sockets."""
    if sys.platform == "win32" and isinstance(loop, asyncio.ProactorEventLoop):
        from barrel_p2p.support.platform.windows.selector import Selector

        return _selectors.setdefault(loop, Selector(loop))
    return loop


def error_text(error: OSError) -> str:
    """The system's words for the error of a socket, without the address that asyncio adds."""
    if sys.platform == "win32":  # ``os.strerror`` doesn't know the numbers of Winsock
        return error.strerror or str(error)
    return os.strerror(error.errno) if error.errno else str(error)


def reset_at_close(connected: socket.socket, resets: bool) -> None:
    """Choose whether closing a TCP socket resets its connection, or ends it in order."""
    linger = struct.pack("HH" if sys.platform == "win32" else "ii", resets, 0)
    with suppress(OSError):  # macOS refuses options once the connection is reset
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)


def send_at_once(connected: socket.socket) -> None:
    """Switch off Nagle's algorithm."""
    with suppress(OSError):  # macOS refuses options once the connection is reset
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def keep_alive(connected: socket.socket, seconds: int) -> None:
    """Let the system probe the other end of a TCP socket after each ``seconds`` of silence."""
    with suppress(OSError, AttributeError):  # Windows before 2017 has only its own times.
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        if sys.platform == "darwin":
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPALIVE, seconds)
        else:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, seconds)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, seconds)


def bind_to_other_loopback(dialling: socket.socket, number: int, port: int) -> None:
    """Give a socket a port at one of many loopback addresses. Elsewhere than on Linux, the system chooses both."""
    if LINUX:
        dialling.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # So its TIME_WAIT hinders no server.
        dialling.bind((str(_OTHER_LOOPBACKS + number), port))


def connect_at_once(dialling: socket.socket, address: tuple[str, int]) -> bool:
    """Try to connect a non-blocking socket. If that returns False, go on with ``sock_connect``. Raises OSError.

    Linux finishes a handshake on loopback within the first ``connect``, but only the second one tells so.
    """
    if LINUX and address[0] in ("127.0.0.1", "::1"):
        for _ in range(2):
            with suppress(BlockingIOError):
                dialling.connect(address)
                return True
    return False


def has_sent_all(connected: socket.socket) -> bool:
    """Whether a TCP socket is known to have no unsent bytes. Only Linux tells that without a wait."""
    if sys.platform == "linux" and LINUX:
        with suppress(OSError):
            return not any(fcntl.ioctl(connected, _SIOCOUTQNSD, bytes(4)))
    return False


def writable_only_when_sent(connected: socket.socket) -> None:
    """Let a TCP socket count as writable only while it has no unsent bytes. Windows can't do that."""
    if _NOTSENT_LOWAT is not None:
        with suppress(OSError):
            connected.setsockopt(socket.IPPROTO_TCP, _NOTSENT_LOWAT, 1)


def address_reports() -> socket.socket | None:
    """Open a socket that gets data when this host gains or loses an address. None: the system has no such socket."""
    return _reports(_IPV4_ADDRESSES | _IPV6_ADDRESSES)


def route_reports() -> socket.socket | None:
    """Open a socket that gets data when a route or a policy rule changes. None: the system has no such socket."""
    # A link that goes down takes its routes of IPv4 along, and Linux reports only the link. So does a next hop.
    reports = _reports(_IPV4_ROUTES | _IPV6_ROUTES | _IPV4_RULES | _IPV6_RULES | _LINKS | _NEXT_HOPS)
    if reports is not None:  # One report tells enough, so the kernel may drop the rest of a burst.
        reports.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 0)
    return reports


def _reports(groups: int) -> socket.socket | None:
    if sys.platform == "linux" and LINUX:
        reports = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
        try:
            reports.bind((0, groups))
        except OSError:
            reports.close()
            raise
        return reports
    return None
