"""``Stream``: a byte stream between two processes."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import TracebackType
from typing import Any, Final

from barrel_p2p.errors import StreamClosed
from barrel_p2p.net.quic_stream import READ_SIZE, Buffer, ByteStream
from barrel_p2p.process.process import Process
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.signals import Monitor
from barrel_p2p.process.threads import loop_only
from barrel_p2p.streams.writers import WriteQueue, Writers
from barrel_p2p.support.executors import in_thread
from barrel_p2p.term.types import Atom, Pid

#: A file is read in pieces of this size. The next piece is read while the last one is sent. 4 MiB was no faster.
FILE_PIECE: Final = 1 << 20
LINE_LIMIT: Final = 64 << 10  # as in asyncio

MakeSocket = Callable[[ByteStream, bytes], socket.socket]


@loop_only("_runtime")
class Stream:
    """A byte stream to a process on another node, or on this one, in both directions.

    ::

        async with await node.streams.open("backup", "bob@127.0.0.1") as stream:
            await stream.write(b"...")
            await stream.close()                 # ends our direction; the peer can still write
            answer = await stream.read()

    The end of the ``async with`` block closes our direction, and drops what the peer still sends. It raises the errors
    of ``close`` unless the peer's node has received every byte, or a call in the block has raised the loss already. If
    the block raises, the stream is reset. ``async for`` gives the bytes in the pieces in which they arrive. A cancelled
    read loses no bytes.
    """

    __slots__ = (
        "_bytes", "_make_socket", "_monitor", "_queue", "_runtime", "_time_slice", "_tunnelled", "_writers",
        "id", "owner", "peer", "tag",
    )  # fmt: skip

    def __init__(
        self, stream: ByteStream, runtime: Runtime, tag: bytes, peer: Atom, writers: Writers, make_socket: MakeSocket
    ) -> None:
        self._bytes = stream
        self._tunnelled: ByteStream | None = None  # after ``to_socket``, when ``_bytes`` only raises errors
        self._make_socket = make_socket
        self._runtime = runtime
        self._time_slice = runtime.time_slice
        self._writers = writers
        self._queue = WriteQueue()
        self._monitor: Monitor | None = None
        self.tag: Final = tag
        """Tells what the stream is for, and selects its acceptor."""
        self.peer: Final = peer
        """The node at the other end."""
        self.id: Final = stream.id
        """The number of the stream within the connection."""
        self.owner: Pid | None = None
        """The pid of the owner. The stream is reset if the owner dies. The first owner is the process that opened the
        stream, or its handler."""
        stream.peer = peer
        stream.on_end.append(self._forget_owner)

    def __repr__(self) -> str:
        return f"<Stream {self.tag!r} with {self.peer}, number {self.id}>"

    # --- bytes ------------------------------------------------------------------------------------------------------

    async def read(self, n: int = -1) -> bytes:
        """Read up to ``n`` bytes, or everything up to the end of the stream.

        >>> data = await stream.read()

        Args:
            n: The most bytes to return. The call returns as soon as at least one byte is there. A negative number
                reads to the end.

        Returns:
            The bytes, or ``b""`` at the end of the stream.

        Raises:
            StreamReset: The peer aborted the stream.
            StreamRefused: The peer has no acceptor for the tag.
            StreamClosed: This side has ended reading by ``stop``, ``reset`` or the end of the block.
            StreamLost: The connection was lost. Bytes that had arrived before are returned first.
        """
        if self._time_slice.must_give_way():
            await self._time_slice.next_turn()
        if n == 0:
            return b""
        return await (self._bytes.read(n) if n > 0 else self._bytes.read(sys.maxsize, sys.maxsize))

    async def readexactly(self, n: int) -> bytes:
        """Read exactly ``n`` bytes.

        >>> header = await stream.readexactly(4)

        Raises:
            asyncio.IncompleteReadError: The stream ended before. The other errors are those of ``read``.
        """
        if self._time_slice.must_give_way():
            await self._time_slice.next_turn()
        data = (self._bytes.read_buffered(n) or await self._bytes.read(n, n)) if n > 0 else b""
        if len(data) < n:
            raise asyncio.IncompleteReadError(data, n)
        return data

    async def readline(self, *, limit: int = LINE_LIMIT) -> bytes:
        """Read one line with its newline, as ``asyncio.StreamReader`` does.

        >>> request = await stream.readline()

        Args:
            limit: The most bytes before the newline. Default: 64 KiB.

        Returns:
            The line. The last line of a stream may lack its newline. After it, the result is ``b""``.

        Raises:
            ValueError: The line is longer than ``limit``. The part that was read is dropped, and further reads may
                return its rest. The other errors are those of ``read``.
        """
        if limit <= 0:
            raise ValueError(f"limit must be a number of bytes above 0, not {limit!r}")
        if self._time_slice.must_give_way():
            await self._time_slice.next_turn()
        return self._bytes.read_buffered_line(limit) or await self._bytes.read_line(limit)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while piece := await self._bytes.read(READ_SIZE):
            yield piece
            if self._time_slice.must_give_way():
                await self._time_slice.next_turn()

    async def write(self, data: Buffer) -> None:
        """Send bytes. The call waits while a megabyte of this stream is queued.

        >>> await stream.write(b"hello")

        A cancelled write of up to 1 MiB has sent nothing. A larger one may have sent some or all of its bytes. A task
        can be cancelled between two writes, so write a record in one call if it must never be cut.

        Args:
            data: ``bytes`` are sent without a copy, and kept alive until the peer has them. Other buffers are copied
                before the call returns.

        Raises:
            StreamClosed: This side has closed or reset the stream.
            StreamStopped: The peer has stopped reading.
            StreamRefused: The peer has no acceptor for the tag.
            StreamLost: The connection was lost.
        """
        must_give_way = self._time_slice.must_give_way()
        if must_give_way or self._writers.bursts:
            await self._writers.take_turn(self._queue, give_way=must_give_way)
        while self._bytes.is_full:
            await self._bytes.wait_for_room()
            await self._writers.take_turn(self._queue)  # An earlier writer may have woken too, and given way.
        self._queue.writer = id(asyncio.current_task())
        if self._writers.bursts:
            self._writers.count_write(self._queue, memoryview(data).nbytes)
        await self._bytes.write(data)

    async def send_file(self, path: str | os.PathLike[str], progress: Callable[[int, int], Any] | None = None) -> int:
        """Send the content of a file. The stream stays open.

        >>> await stream.send_file("dump.sql", progress=print)

        Args:
            path: The file. A thread reads it, so the event loop isn't blocked.
            progress: Called after each megabyte, with the number of bytes sent and the size of the file.

        Returns:
            The number of bytes sent.

        Raises:
            OSError: The file can't be read. The other errors are those of ``write``.
        """
        sent = 0
        with await in_thread(lambda: Path(path).open("rb", 0)) as file:
            size = os.fstat(file.fileno()).st_size
            ahead = in_thread(file.read, FILE_PIECE)
            try:
                while piece := await ahead:
                    ahead = in_thread(file.read, FILE_PIECE)
                    await self.write(piece)
                    sent += len(piece)
                    if progress is not None:
                        progress(sent, size)
            finally:
                # The thread must have finished reading before the file is closed.
                await asyncio.wait([ahead])
                if not ahead.cancelled():
                    ahead.exception()
        return sent

    # --- ends -------------------------------------------------------------------------------------------------------

    async def close(self) -> None:
        """End our direction, and wait until the peer's node has all bytes. The peer can still write. Idempotent.

        >>> await stream.close()

        It doesn't tell whether the process of the peer has read the bytes. If that matters, let it answer.

        Raises:
            StreamStopped: The peer stopped reading before it had all bytes.
            StreamRefused: The peer has no acceptor for the tag.
            StreamLost: The connection was lost before.
        """
        await self._writers.take_turn(self._queue)
        self._bytes.finish()
        await self._bytes.wait_delivered()

    def reset(self, code: int = 0) -> None:
        """Abort both directions. The peer's reads raise ``StreamReset``. Idempotent.

        >>> stream.reset()

        Args:
            code: An error code for the peer's application, from 0 to 2**62 - 1.
        """
        (self._tunnelled or self._bytes).reset(_checked(code))

    def stop(self, code: int = 0) -> None:
        """Stop reading. The peer's writes raise ``StreamStopped``. We can still write. Idempotent.

        >>> stream.stop()

        Args:
            code: As for ``reset``.
        """
        self._bytes.stop(_checked(code))

    def leave(self) -> None:
        """End the stream after a block or handler: close our direction without waiting, and stop reading."""
        self._bytes.finish()
        self._bytes.stop(0)
        self._forget_owner()

    async def __aenter__(self) -> Stream:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None:
            self.reset(0)
            return
        try:
            await self._writers.take_turn(self._queue)
            await self._bytes.deliver()
        finally:
            self.leave()

    # --- ownership --------------------------------------------------------------------------------------------------

    def give_to(self, pid: Pid) -> None:
        """Make another process the owner. The stream is reset if the owner dies.

        >>> stream.give_to(worker)

        Args:
            pid: A process of this node.

        Raises:
            StreamClosed: The process is dead, or on another node. The owner stays the same.
        """
        process = self._runtime.find(pid)
        if process is None:
            raise StreamClosed(f"{pid!r} is no live process of this node, so it can't own the stream")
        self.own(process)

    def to_socket(self) -> socket.socket:
        """Turn the stream into a connected socket, for a library that takes ``sock=``.

        >>> reader, writer = await asyncio.open_connection(sock=stream.to_socket())

        Use only the socket from now on, and close it. The stream has no owner any more, so its handler may return, and
        its block may end. ``reset`` still works. A stream that breaks resets its socket.

        Returns:
            One end of a TCP connection within this OS process. No port stays open for it. The socket is blocking, and
            the node's event loop serves its other end. So block on it only in another thread.

        Raises:
            StreamClosed: The stream is a socket already.
            OSError: This OS process may open no more sockets. The stream stays as it was.
        """
        given_away = StreamClosed("this stream has been turned into a socket: use that socket")
        if self._tunnelled is not None:
            raise given_away
        connected = self._make_socket(self._bytes, self.tag)
        self._forget_owner()
        self.owner = None
        self._tunnelled, self._bytes = self._bytes, self._bytes.ended_twin(given_away)
        return connected

    def own(self, process: Process) -> None:
        """For the library: make a process the owner, whose end also ends the stream."""
        self._forget_owner()
        self.owner = process.pid
        if not self._bytes.has_ended:
            self._monitor = self._runtime.watch(process.pid, self._owner_died)

    def _owner_died(self, reason: Any) -> None:
        self._monitor = None
        self.owner = None
        if self._bytes.writing:
            self._bytes.reset(0)
        self._bytes.stop(0)

    def _forget_owner(self) -> None:
        if self._monitor is not None:
            monitor, self._monitor = self._monitor, None
            self._runtime.end_monitor(monitor)


def _checked(code: int) -> int:
    if not 0 <= code < 1 << 62:
        raise ValueError(f"the code of a reset is a number from 0 to 2**62 - 1, not {code!r}")
    return code
