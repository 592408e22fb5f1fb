"""The TCP sockets at the ends of tunnels.

asyncio's transports can't serve here. They stop reading at their first failed write, which loses a server's last bytes.
The loop's ``sock_recv`` registers its socket anew for each wait, and takes a further turn.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from barrel_p2p._native import Waiter, then_resume
from barrel_p2p.net.discovery.lookup import Resolver, resolved
from barrel_p2p.net.tcp_dial import dial_tcp, family_of
from barrel_p2p.support.platform.forks import keep_from_children
from barrel_p2p.support.platform.sockets import (
    SEND_FLAGS,
    has_sent_all,
    keep_alive,
    reset_at_close,
    send_at_once,
    watcher_of,
    writable_only_when_sent,
)

LOOPBACK: Final = "127.0.0.1"
#: Most bytes of one read. Python allocates them all before it knows how many have come.
PIECE: Final = 64 << 10
READS_PER_TURN: Final = 8  # of one socket, so that a fast program can't hold the event loop
CONNECT_S: Final = 10.0  # for each address of a server; as long as ``open`` waits by default
KEEP_ALIVE_S: Final = 15  # of silence before TCP asks whether the other end is still there; as in Go
#: The poll interval of a socket whose input has ended. It is always readable, so no event loop can wait for its error.
WATCH_S: Final = 5.0


class Socket:
    """A connected TCP socket for one reading and one writing task.

    Its end is a reset, unless ``close`` is told otherwise. That also holds if this OS process is killed.
    """

    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected
        self._fd = connected.fileno()
        self._loop = asyncio.get_running_loop()
        self._watcher = watcher_of(self._loop)
        self._reader: Waiter | None = None
        self._is_watched = False  # It stays so between two reads, which saves two system calls for each.
        self._reads = 0  # since other tasks could run
        self._writer: Waiter | None = None
        self._waits_for_room = True
        self._next_poll: asyncio.TimerHandle | None = None
        self._write_error: OSError | None = None  # The system reports a reset only once, and a write has got it.
        connected.setblocking(False)
        send_at_once(connected)
        reset_at_close(connected, True)
        keep_alive(connected, KEEP_ALIVE_S)
        keep_from_children(self)

    def descriptors(self) -> list[int]:
        return [self._socket.fileno()]

    async def receive(self) -> bytes:
        """Return the next bytes, or none at the end. Raises OSError after the last bytes of a broken connection."""
        self._reads += 1
        if self._reads > READS_PER_TURN:
            self._reads = 0
            await asyncio.sleep(0)
        while True:
            try:
                data = self._socket.recv(PIECE)
            except BlockingIOError:
                self._reads = 0
            else:
                if not data and self._write_error is not None:
                    raise self._write_error
                return data
            self._reader = Waiter(self._loop)
            if not self._is_watched:
                self._is_watched = True
                self._watcher.add_reader(self._fd, self._readable)
            await self._reader

    async def send(self, data: bytes) -> None:
        """Give all bytes to the system. Raises OSError if the connection is broken."""
        rest: bytes | memoryview = data
        while True:
            try:
                sent = self._socket.send(rest, SEND_FLAGS)
            except BlockingIOError:
                sent = 0
            except BrokenPipeError:  # The other program had ended its direction, or a read still gets the reset.
                raise
            except OSError as error:
                self._write_error = error
                raise
            if sent == len(rest):
                return
            rest = memoryview(rest)[sent:]
            await self._until_writable()

    async def flush(self) -> None:
        """After the last write, wait until the system has sent all bytes. A reset would drop the others."""
        if not has_sent_all(self._socket):
            writable_only_when_sent(self._socket)
            await self._until_writable()

    def when_unwritable(self, callback: Callable[[], None]) -> None:
        """After the end of the input, report when the socket takes no more bytes, such as after a failed keep-alive."""
        self._next_poll = self._loop.call_later(WATCH_S, self._poll, callback)

    def _poll(self, callback: Callable[[], None]) -> None:
        try:
            with suppress(BlockingIOError):
                self._socket.send(b"", SEND_FLAGS)  # SO_ERROR would also report an ICMP error that TCP survives.
        except OSError:
            callback()
        else:
            self.when_unwritable(callback)

    def end_writing(self) -> None:
        self._socket.shutdown(socket.SHUT_WR)

    def wait_no_more(self) -> None:
        """Let ``send`` and ``flush`` raise OSError from now on, in place of waiting for a slow reader."""
        self._waits_for_room = False
        self._writable()

    def close(self, *, is_complete: bool = False) -> None:
        """Close the socket. Cancel the tasks that use it first. Idempotent."""
        if self._socket.fileno() < 0:
            return
        self._unwatch()
        self._writable()
        if self._next_poll is not None:
            self._next_poll.cancel()
        if is_complete:
            reset_at_close(self._socket, False)
        self._socket.close()

    def _readable(self) -> None:
        if self._reader is None or self._reader.done():
            self._unwatch()  # The reading task is busy, or has ended.
        else:
            then_resume(self._reader.set_result, None)

    def _unwatch(self) -> None:
        if self._is_watched:
            self._is_watched = False
            self._watcher.remove_reader(self._fd)

    async def _until_writable(self) -> None:
        if not self._waits_for_room:
            raise ConnectionAbortedError("nobody waits for this socket any more")
        if self._reader is None or self._reader.done():
            self._unwatch()  # After an error, uvloop can watch a socket only if it has forgotten that socket.
        self._writer = Waiter(self._loop)
        self._watcher.add_writer(self._fd, self._writable)
        await self._writer

    def _writable(self) -> None:
        if self._writer is not None:
            writer, self._writer = self._writer, None
            self._watcher.remove_writer(self._fd)
            writer.set_result(None)


async def connect(host: str, port: int, resolve: Resolver) -> Socket:
    """Connect to the first address of a host that answers. Raises OSError."""
    *earlier, last = await _addresses_of(host, resolve)
    for address in earlier:
        with suppress(OSError):
            return await _connect_to(address, port)
    return await _connect_to(last, port)


async def _connect_to(address: str, port: int) -> Socket:
    return Socket(await dial_tcp(address, port, CONNECT_S))


async def listen(host: str, port: int, resolve: Resolver) -> socket.socket:
    """Listen on the first address of a host, without blocking. Raises OSError."""
    address, *_ = await _addresses_of(host, resolve)
    serves_both = address == "::" and socket.has_dualstack_ipv6()  # as a node does
    listener = socket.create_server(
        (address, port), family=family_of(address), backlog=socket.SOMAXCONN, dualstack_ipv6=serves_both
    )
    listener.setblocking(False)
    return listener


async def _addresses_of(host: str, resolve: Resolver) -> list[str]:
    addresses = await resolved(host, resolve)
    if not addresses:
        raise socket.gaierror(f"the host name {host!r} does not resolve")
    return addresses
