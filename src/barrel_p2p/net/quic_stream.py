"""One user stream of a QUIC connection: bytes in both directions, each with its own end.

*Our half* is the direction in which this node writes. The *peer's half* is the direction in which it reads.

Received bytes wait in the extension until the program reads them. A slow reader therefore fills only the flow-control
window of its own stream. Written bytes go to a queue of the stream, and writers wait while the queue is long.

Our half is *delivered* when the peer's node has accepted the stream and has received every byte. QUIC alone can't tell.
It also acknowledges the bytes of a refused stream, and its STOP_SENDING doesn't say how many bytes had arrived. So two
nodes with ``Feature.STREAM_RECEIPTS`` add two receipts:

- The accepting node begins its half with the byte ``ACCEPTED``.
- A node that stops reading without an error sends the code ``RECEIPT`` plus the number of bytes that have arrived.

Our half is *settled* once the peer can't change its outcome. ``stream_states.py`` has the states of both halves.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from enum import IntEnum
from typing import Final, Protocol

from barrel_p2p._native import Waiter
from barrel_p2p.errors import StreamClosed, StreamError, StreamLost, StreamRefused, StreamReset, StreamStopped
from barrel_p2p.net.stream_states import INBOUND, OUTBOUND, SETTLED, UNDELIVERED, UNDER_WAY, Event, Inbound, Outbound
from barrel_p2p.support.waiting import wait_until

#: Reset code of a stream that nobody accepts (Erlang's).
REFUSED: Final = 0x100
ACCEPTED: Final = b"\x06"
#: Far from the codes that programs choose, with room for the size of any stream below QUIC's limit of 2**62.
RECEIPT: Final = 0x2B5D_9E37_79B9_7F4A
#: Reset code that comes after all bytes, and leaves them to the reader (``CUT`` of the extension).
CUT: Final = RECEIPT - 1
#: Reset code of a stream to an exposed server that takes no connection.
SERVER_DOWN: Final = RECEIPT - 2
#: The default size of a read. 1 MiB was no faster.
READ_SIZE: Final = 256 << 10
#: Bytes after which a reader lets other tasks run, even if more data waits. Chosen as two full reads.
TURN_BYTES: Final = 512 << 10
#: Writers wait while this many bytes are queued on their stream (``stream_high_water`` of the extension).
HIGH_WATER: Final = 1 << 20
#: The peer can't send while this many bytes are unread (``stream_receive_window`` of the extension).
WINDOW: Final = 8 << 20

_NEWLINE: Final = re.compile(b"\n")  # Unlike ``bytes.find``, it also searches a memoryview.
# Python 3.11 is slow to look up the member of an enum, and each read and write asks for these.
_UNACCEPTED: Final = Inbound.UNACCEPTED
_ENDED: Final = Inbound.ENDED
_WRITING: Final = Outbound.OPEN

Buffer = bytes | bytearray | memoryview

# What ``RawStream.read`` reports in place of the code of a reset:
FINISHED: Final = -1  # The peer has ended its half normally.
GONE: Final = -2  # The connection has ended. ``keep_rest`` and ``lost`` follow.


class _ReadAhead(IntEnum):
    """How many bytes a stream fetches although nobody reads. It only grows."""

    #: QUIC shows the end of the peer's half only on a read.
    OPEN = 1
    #: Our half is closed. A short answer that nobody reads must not keep the stream open.
    CLOSED = READ_SIZE
    #: ``deliver`` waits. The peer may not read our half until it has sent its own.
    DELIVERING = WINDOW


class RawStream(Protocol):
    """What carries the bytes: the extension's ``QuicStream``, which documents the methods, or a local pipe."""

    @property
    def id(self) -> int: ...
    def write(self, data: Buffer, /) -> int: ...
    def read(self, most: int, /) -> tuple[bytes, int | None]: ...
    def finish(self) -> None: ...
    def cut(self) -> None: ...
    def reset(self, code: int, /) -> None: ...
    def stop(self, code: int, /) -> None: ...
    def refuse(self) -> None: ...


class ByteStream:
    """A stream as its connection sees it. Users get a ``streams.stream.Stream``.

    The program ends a stream in one of these ways. Only ``wait_delivered`` and ``deliver`` wait.

    ===========  ==========================================  ====================================================
    method       our half                                    the peer's half
    ===========  ==========================================  ====================================================
    ``finish``   ends after its queued data                  stays open
    ``cut``      likewise, but the peer then reads an error  stays open
    ``stop``     stays open                                  is dropped
    ``reset``    ends at once, and its queue is dropped      is dropped
    ``deliver``  as for ``finish``                           is buffered, and stopped once it fills its window
    ===========  ==========================================  ====================================================

    Invariants:

    1. ``_buffered`` is the size of ``_buffer``, and at most ``_received``.
    2. Once ``_stop_code`` is set, the buffer stays empty, and ``_read_error`` is set. The peer's half is then stopped
       as soon as it is accepted, or by a reset. An earlier stop would make QUIC drop the acceptance or the refusal.
    3. ``_write_error`` is None until our half is settled. It is then set, unless QUIC has acknowledged the end.
    4. Our half is ``ACKNOWLEDGED`` only while the peer's half is ``UNACCEPTED``.
    5. Neither error is replaced, except by the program's own reset.

    Attributes:
        id: The number of the stream in QUIC.
        on_end: Functions to call once, when both directions or the connection have ended.
    """

    # A node may hold tens of thousands of idle streams. So these have no dict, no deque, and no event until one waits.
    __slots__ = (
        "_buffer", "_buffered", "_changed", "_congested", "_has_receipts", "_has_reported_loss", "_inbound", "_loan",
        "_native", "_outbound", "_read_ahead", "_read_error", "_read_this_turn", "_reader", "_received", "_stop_code",
        "_write_error", "_written", "id", "on_end", "peer",
    )  # fmt: skip

    def __init__(self, native: RawStream) -> None:
        self.id: Final = native.id
        self.on_end: list[Callable[[], object]] = []
        self.peer = "its peer"  # for errors; a transport knows only addresses, so the user of the stream names the node
        self._native = native
        self._has_receipts = False
        # The peer's half:
        self._inbound = Inbound.OPEN
        self._received = 0
        self._buffer: list[bytes | memoryview] = []  # taken from the extension, but not yet by the program
        self._buffered = 0
        self._loan: object = None  # While it is referenced, the buffer counts against ``max_unread_bytes``.
        self._read_ahead = _ReadAhead.OPEN
        self._read_error: StreamError | None = None  # what a read raises if the buffer can't satisfy it
        self._stop_code: int | None = None  # the program reads no more
        self._reader: Waiter | None = None  # It resumes its task in the turn in which the packet arrives.
        self._read_this_turn = 0  # bytes since other tasks could run
        # Our half:
        self._outbound = Outbound.OPEN
        self._written = 0
        self._congested = False  # the queue is long, and ``became_writable`` follows
        self._write_error: StreamError | None = None
        self._has_reported_loss = False  # A read or a write has told the program that the stream has failed.
        self._changed: asyncio.Event | None = None

    def _step(self, event: Event) -> None:
        self._inbound = INBOUND[self._inbound].get(event, self._inbound)
        self._outbound = OUTBOUND[self._outbound].get(event, self._outbound)

    def ended_twin(self, error: StreamClosed) -> ByteStream:
        """A stand-in for a program that has given this stream away. Its reads and writes raise ``error``."""
        twin = ByteStream(self._native)
        twin._step(Event.RESET)
        twin._step(Event.INPUT_ENDED)
        twin._read_error = twin._write_error = error
        return twin

    # --- the beginning ----------------------------------------------------------------------------------------------

    def begin(self, tag: bytes, *, receipts: bool = False) -> None:
        """Send the tag of a stream that this node has opened."""
        self._has_receipts = receipts
        self._inbound = Inbound.UNACCEPTED if receipts else Inbound.OPEN
        self._native.write(bytes((len(tag),)) + tag)
        self._update()

    def accept(self, *, receipts: bool) -> None:
        """Accept a stream that the peer has opened."""
        self._has_receipts = receipts
        if receipts:
            self._native.write(ACCEPTED)

    def refuse(self) -> None:
        """Refuse a stream that the peer has opened, with code 0x100 as Erlang does."""
        self._native.refuse()
        self.lost("this node has refused the stream")

    @property
    def refused(self) -> bool:
        """True once the peer has refused the stream."""
        self._update()
        return isinstance(self._read_error, StreamRefused)

    # --- reading ----------------------------------------------------------------------------------------------------

    async def read(self, most: int = READ_SIZE, least: int = 1) -> bytes:
        """Return between ``least`` and ``most`` bytes, or fewer at the end.

        The bytes stay in the buffer until the call returns, so a cancellation loses none.
        """
        await self._fill(most, least)
        return self._take(most)

    def read_buffered(self, size: int) -> bytes | None:
        """Return ``size`` bytes if the first piece of the buffer has more. Short reads then need no coroutine."""
        if not self._buffer or size >= len(self._buffer[0]) or self._has_reader():
            return None
        piece = self._buffer[0]
        if not isinstance(piece, memoryview):
            piece = memoryview(piece)
        self._buffer[0] = piece[size:]
        self._buffered -= size
        return piece[:size].tobytes()

    def read_buffered_line(self, limit: int) -> bytes | None:
        """As ``read_buffered``, for a line with at most ``limit`` bytes before its newline."""
        newline = _NEWLINE.search(self._buffer[0]) if self._buffer else None
        if newline is None or (size := newline.end()) > limit:
            return None
        return self.read_buffered(size)

    async def read_line(self, limit: int) -> bytes:
        """Return the bytes up to a newline, or up to the end. Raise ValueError if more than ``limit`` precede it."""
        length = searched = 0  # of the pieces without a newline
        newline = None
        while newline is None and length <= limit:
            await self._fill(length + READ_SIZE, length + 1)
            if searched >= len(self._buffer):
                break
            piece = self._buffer[searched]
            newline = _NEWLINE.search(piece)
            length += len(piece) if newline is None else newline.start()
            searched += 1
        line = self._take(length if newline is None else length + 1)
        if length > limit:
            raise ValueError(f"{self.peer} has sent a line of more than {limit} bytes: raise the limit of readline")
        return line

    async def _fill(self, most: int, least: int) -> None:
        """Wait until the buffer has ``least`` bytes, or all that will come. Fetch no more than ``most``."""
        while True:
            if self._read_this_turn >= TURN_BYTES:
                self._read_this_turn = 0
                await asyncio.sleep(0)
            if self._has_reader():
                raise StreamError("another task is reading this stream: only one may, or the bytes would get mixed up")
            has_more = self._fetch(min(most - self._buffered, READ_SIZE))
            if self._buffered >= least:
                return
            if self._read_error is not None:
                self._update()
                if not isinstance(self._read_error, StreamClosed):
                    self._has_reported_loss = True
                raise self._read_error
            if self._inbound is _ENDED:
                return
            if not has_more:
                self._read_this_turn = 0
                self._reader = Waiter(asyncio.get_running_loop())
                await self._reader

    def _has_reader(self) -> bool:
        return self._reader is not None and not self._reader.done()

    def _take(self, most: int) -> bytes:
        if self._buffered <= most:
            pieces, self._buffer = self._buffer, []
        else:
            pieces = self._split_off(most)
        data = b"".join(pieces)
        self._buffered -= len(data)
        if self._inbound is _ENDED or self._outbound is not _WRITING:
            self._update()
        return data

    def _split_off(self, size: int) -> list[bytes | memoryview]:
        """Remove the first bytes from a buffer that has more than ``size``."""
        whole = 0
        while len(self._buffer[whole]) <= size:
            size -= len(self._buffer[whole])
            whole += 1
        divided = memoryview(self._buffer[whole])
        pieces = [*self._buffer[:whole], divided[:size]]
        self._buffer[: whole + 1] = [divided[size:]]
        return pieces

    def _fetch(self, size: int) -> bool:
        """Move bytes from the extension to the buffer. Return False if none came: ``became_readable`` follows then."""
        if size <= 0 or self._inbound is _ENDED:
            return False
        if self._inbound is _UNACCEPTED:
            size += len(ACCEPTED)
        data, end = self._native.read(size)
        if data or end is not None:
            self.arrived(data, end)
        return bool(data)

    def stop(self, code: int) -> None:
        """Read no more of the peer's half."""
        if self._stop_code is None and (self._inbound is not _ENDED or self._buffer):
            self._stop_code = code
            self._buffer.clear()
            self._buffered = 0
            self._read_error = self._read_error or StreamClosed("this side has stopped reading the stream")
            self.became_readable()

    @property
    def is_input_lost(self) -> bool:
        """True if the connection has ended before the peer's half."""
        return isinstance(self._read_error, StreamLost)

    # --- writing ----------------------------------------------------------------------------------------------------

    @property
    def writing(self) -> bool:
        """True while our half is open."""
        return self._outbound is _WRITING

    @property
    def write_error(self) -> StreamError | None:
        """What has ended our half, unless that was its own end."""
        return self._write_error

    @property
    def flushing(self) -> bool:
        """True while the end of our half, or a full queue, waits for the peer."""
        return self._outbound in UNDER_WAY or self.is_full

    @property
    def transferred(self) -> int:
        """Grows while either direction makes progress."""
        return self._received + self._written

    async def write(self, data: Buffer) -> None:
        """Queue bytes when there is room.

        A write of at most ``HIGH_WATER`` bytes waits first, and is then queued whole. So a cancelled one queues
        nothing. A larger write also waits after each piece.
        """
        view = data if type(data) is bytes else memoryview(data).cast("B")
        if self._congested:
            await self.wait_for_room()
        if len(view) <= HIGH_WATER:
            self._queue(view)
            return
        step = len(view) if type(view) is bytes else HIGH_WATER  # ``bytes`` need no copy, so they are one piece.
        for start in range(0, len(view), step):
            self._queue(view[start : start + step])
            await self.wait_for_room()
        self._raise_loss()

    def _queue(self, piece: Buffer) -> None:
        if self._outbound is not _WRITING:
            if piece:
                self._step(Event.WROTE_IN_VAIN)
            if self._write_error is None:
                raise StreamClosed("this side of the stream is closed: nothing more can be written")
            self._has_reported_loss = True
            raise self._write_error
        self._written += len(piece)
        self._congested = self._native.write(piece) >= HIGH_WATER

    @property
    def is_full(self) -> bool:
        """True while a write would wait."""
        return self._congested and self.writing

    async def wait_for_room(self) -> None:
        if self._congested:
            await self._wait_until(lambda: not self.is_full)

    def finish(self) -> None:
        """End our half after its queued data."""
        self._close(self._native.finish)

    def cut(self) -> None:
        """End our half after its queued data, as incomplete. The peer reads the data, and then gets ``StreamReset``."""
        self._close(self._native.cut)

    def _close(self, send_end: Callable[[], None]) -> None:
        if self.writing:
            send_end()
        self._step(Event.CLOSED)
        self._read_ahead = max(self._read_ahead, _ReadAhead.CLOSED)
        self._update()

    async def wait_delivered(self) -> None:
        """Wait until our half is delivered, or the peer takes no more. Raises the reason if bytes are missing."""
        await self._wait_until(self._is_settled)
        self._raise_loss()

    def _raise_loss(self) -> None:
        if self._outbound in UNDELIVERED:
            assert self._write_error is not None
            self._has_reported_loss = True
            raise self._write_error

    async def deliver(self) -> None:
        """End our half and wait for its delivery, for a program that won't read any more.

        It raises a loss only if the program doesn't know of it: it hasn't reset the stream, and has had no error.
        """
        earlier_error = self._write_error  # A stop that comes after ``finish`` is judged by the wait below.
        self.finish()
        self._read_ahead = _ReadAhead.DELIVERING
        self._update()
        is_own_reset = isinstance(earlier_error, StreamClosed)
        if is_own_reset or self._may_have_read_all(earlier_error):
            return
        await self._wait_until(self._is_settled)
        if not self._has_reported_loss:
            self._raise_loss()

    def _may_have_read_all(self, error: StreamError | None) -> bool:
        """Without receipts, a stop with code 0 doesn't say whether the peer has read everything.

        It counts as a success, unless our queue was full or the peer has also reset its half.
        """
        if self._has_receipts or type(error) is not StreamStopped:
            return False
        return not (error.code or self._congested or isinstance(self._read_error, StreamReset))

    def reset(self, code: int) -> None:
        """End both halves at once, and drop their data."""
        if Event.RESET in OUTBOUND[self._outbound]:
            self._step(Event.RESET)
            self._write_error = StreamClosed("this side has reset the stream")
            self._native.reset(code)
        if self._inbound is not _ENDED:
            self._step(Event.INPUT_ENDED)
            self._read_error = StreamClosed("this side has reset the stream")
            self._native.stop(code)
        self.stop(code)  # drops the buffer
        self.became_readable()

    @property
    def has_ended(self) -> bool:
        """True once QUIC has finished both halves. The buffer may still have bytes for the program."""
        return self._inbound is _ENDED and self._is_settled()

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        if not condition():
            self._changed = self._changed or asyncio.Event()
            await wait_until(condition, self._changed)

    def _wake_writers(self) -> None:
        if self._changed is not None:
            self._changed.set()

    def _is_settled(self) -> bool:
        return self._outbound in SETTLED

    def _end_writing(self, error: StreamError, *, is_whole: bool = False) -> None:
        """The peer or the connection has ended our half. ``is_whole``: none of the written bytes is missing."""
        if not self._is_settled():
            self._write_error = error
            self._step(Event.ENDED_WHOLE if is_whole else Event.ENDED_SHORT)

    # --- reports of the connection ----------------------------------------------------------------------------------

    def became_readable(self) -> None:
        """A woken reader fetches for itself. So an update is due only without one, or if the stream is ending."""
        if not self._wake_reader() or self._outbound is not _WRITING or self._read_error:
            self._update()

    def became_writable(self) -> None:
        self._congested = False
        self._wake_writers()

    def end_acknowledged(self) -> None:
        """QUIC has acknowledged the end of our half."""
        self._update()  # a refusal may have come in the same packet
        self._step(Event.ACKNOWLEDGED)
        if self._inbound is not _UNACCEPTED:  # The answer has come already, or none is expected.
            self._step(Event.ANSWERED)
        self._update()

    def peer_stopped(self, code: int) -> None:
        """The peer takes no more of our half. Without a receipt, any byte that was written may be missing."""
        is_receipt = self._has_receipts and RECEIPT <= code <= RECEIPT + self._written
        if is_receipt:
            arrived = code - RECEIPT
            self._end_writing(self._stop_error(0), is_whole=arrived == self._written)
        elif code == REFUSED:
            self._end_writing(_refused())
        else:
            self._end_writing(self._stop_error(code), is_whole=not self._written)
        self._update()

    def _stop_error(self, code: int) -> StreamStopped:
        if code == 0:
            text = f"the stream's owner on {self.peer} has ended, or has stopped reading the stream"
        elif code == SERVER_DOWN:
            text = self._reset_text(code)
        else:
            text = f"the peer has stopped reading the stream, code {code:#x}"
        return StreamStopped(text, code)

    def arrived(self, data: bytes, end: int | None) -> None:
        """Take bytes of the peer's half, and its end if it has one."""
        # If the connection is gone, its next reports bring the rest of the data and the reason.
        if self._inbound is _ENDED or (not data and end in (None, GONE)):
            return
        if end == REFUSED:  # This comes first, or the answer below would count our half as delivered.
            self._end_writing(_refused())
            self._native.reset(REFUSED)  # Erlang would take further bytes for a new stream
        if self._inbound is _UNACCEPTED:
            data = data[len(ACCEPTED) :]
            self._step(Event.ANSWERED)
            self._wake_writers()
        self._received += len(data)
        self._read_this_turn += len(data)
        if data and self._stop_code is None:
            self._buffer.append(data)
            self._buffered += len(data)
        if end is not None:
            self._step(Event.INPUT_ENDED)
            if end != FINISHED and self._read_error is None:
                self._read_error = _refused() if end == REFUSED else StreamReset(self._reset_text(end), end)
        self._wake_reader()

    def _reset_text(self, code: int) -> str:
        if code == 0:
            return f"the stream's owner on {self.peer} has ended, or has reset the stream. See the log of that node"
        if code == CUT:
            return f"the program at the other end has reset its TCP connection to {self.peer}"
        if code == SERVER_DOWN:
            return f"{self.peer} can't connect to the server that it exposes. See the log of that node"
        return f"the peer reset the stream with code {code:#x}"

    def keep_rest(self, data: bytes, end: int | None, loan: object) -> None:
        """Take what an ended connection left unread. It counts against ``max_unread_bytes`` while ``loan`` lives."""
        self._loan = loan
        self.arrived(data, end)

    def lost(self, why: str) -> None:
        error = StreamLost(f"the connection of this stream to {self.peer} ended: {why}")
        had_nothing_to_lose = not self._written and self._inbound is not _UNACCEPTED
        self._end_writing(error, is_whole=had_nothing_to_lose)
        if self._inbound is not _ENDED:
            self._step(Event.INPUT_ENDED)
            self._read_error = self._read_error or error
        self.became_readable()

    def _wake_reader(self) -> bool:
        if self._reader is None or self._reader.done():
            return False
        self._reader.set_result(None)
        return True

    def _update(self) -> None:
        """Do what follows from a change: read ahead, stop the peer, wake the writers, and free an ended stream."""
        if self._stop_code is None:
            self._fetch_ahead()
        if self._stop_code is not None:  # Fetching may have called ``stop``, and with it this method.
            self._stop_peer(self._stop_code)
        if not self._buffer:
            self._loan = None
        self._wake_writers()
        while self.on_end and self.has_ended:
            self.on_end.pop()()

    def _fetch_ahead(self) -> None:
        while self._fetch(self._read_ahead - self._buffered):
            pass
        if self._buffered >= WINDOW and self._read_ahead is _ReadAhead.DELIVERING:
            self.stop(0)

    def _stop_peer(self, code: int) -> None:
        """Tell the peer that the program reads no more, as soon as the peer has accepted the stream."""
        is_orderly = code == 0
        # A receipt also counts the unread bytes. Otherwise one byte shows whether the peer has accepted or ended.
        self._fetch(WINDOW if is_orderly else 1)
        if self._inbound is not Inbound.OPEN:
            return
        if is_orderly and self._has_receipts:
            code = RECEIPT + self._received
        self._step(Event.INPUT_ENDED)
        self._native.stop(code)


def _refused() -> StreamRefused:
    return StreamRefused("no process of the peer accepts this tag, or the peer is stopping (code 0x100)", REFUSED)
