"""Watches sockets that go on after an error, on any event loop.

A UDP socket reports an error when a peer has ended, and a netlink socket when it lost a report. Both still work.
asyncio's own loops call the reader then, like for data. uvloop calls it once, and never watches the socket again.

With uvloop, each socket therefore gets an epoll descriptor. It is readable when the socket has data or an error, and
never has an error itself.
"""

from __future__ import annotations

import asyncio
import select
import sys
from collections.abc import Callable
from typing import Any, Protocol

from barrel_p2p.support.platform.sockets import watcher_of


class _Epoll(Protocol):
    def fileno(self) -> int: ...
    def close(self) -> None: ...


class Readers:
    """The watched sockets of one owner, by descriptor."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._watcher = watcher_of(loop)
        self._wraps = not isinstance(loop, asyncio.SelectorEventLoop)
        self._polls: dict[int, _Epoll | None] = {}

    def add(self, fd: int, callback: Callable[..., object], *args: Any) -> None:
        """Call ``callback(*args)`` whenever the socket has data or an error."""
        poll = None
        if sys.platform == "linux" and self._wraps:
            poll = select.epoll()
            poll.register(fd, select.EPOLLIN)
        self._polls[fd] = poll
        self._watcher.add_reader(fd if poll is None else poll.fileno(), callback, *args)

    def remove(self, fd: int) -> None:
        """Forget a socket, before it is closed. Nothing happens if it isn't watched."""
        if fd not in self._polls:
            return
        poll = self._polls.pop(fd)
        if poll is None:
            self._watcher.remove_reader(fd)
        else:
            self._watcher.remove_reader(poll.fileno())
            poll.close()

    def clear(self) -> None:
        for fd in list(self._polls):
            self.remove(fd)

    def descriptors(self) -> list[int]:
        """Return the sockets, and what else is open for them."""
        return [*self._polls, *(poll.fileno() for poll in self._polls.values() if poll is not None)]
