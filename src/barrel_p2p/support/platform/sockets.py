"""Waiting for sockets on any event loop, and what else differs about sockets."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections.abc import Callable
from typing import Any, Final, Protocol
from weakref import WeakValueDictionary

from barrel_p2p.support.platform.machine import LINUX

#: Ends the advice "choose a listen_port" for a port that this user may not bind.
ALLOWED_PORTS: Final = "that Windows hasn't reserved" if sys.platform == "win32" else "of 1024 or more"
# From linux/rtnetlink.h; Python names neither.
_IPV4_ADDRESSES: Final = 0x10
_IPV6_ADDRESSES: Final = 0x100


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


def address_reports() -> socket.socket | None:
    """Open a socket that gets data when this host gains or loses an address. None: the system has no such socket."""
    if sys.platform == "linux" and LINUX:
        reports = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
        try:
            reports.bind((0, _IPV4_ADDRESSES | _IPV6_ADDRESSES))
        except OSError:
            reports.close()
            raise
        return reports
    return None
