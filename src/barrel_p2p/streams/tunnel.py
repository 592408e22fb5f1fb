"""A tunnel copies between a byte stream and a TCP socket, and gives each of them the ends of the other.

The stream carries the bare bytes, so its other end may be another tunnel or any program.

==================================  ==========================================================================
what happens                        what the tunnel does
==================================  ==========================================================================
one direction of either side ends   It ends that direction of the other side.
the socket is reset                 It *cuts* the stream: the peer gets the last bytes, and then a reset.
the socket takes no more            It stops the stream's input, and still reads the socket.
the stream is cut                   It sends the last bytes, and then resets the socket.
the stream is reset or lost         It resets the socket.
the stream takes no more            It drops the socket's input. So a program that is blocked in an upload
                                    gets to read the refusal. Input after ``DROP_S`` resets the socket.
the socket's program has vanished   Keep-alive breaks the socket, also after the end of its input.
==================================  ==========================================================================
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from barrel_p2p.errors import StreamClosed, StreamError, StreamReset, StreamStopped
from barrel_p2p.net.quic_stream import CUT, ByteStream
from barrel_p2p.net.tunnel_sockets import Socket
from barrel_p2p.support.tasks import cancel_and_wait, start_task

#: For which a program may write into nothing. That is time for the rest of an upload, after which it reads the answer.
DROP_S: Final = 3.0


async def run_tunnel(stream: ByteStream, socket: Socket, now: Callable[[], float]) -> None:
    """Copy both directions to their ends. The stream and the socket have ended afterwards, also after an exception.

    Raises:
        StreamError: The stream has broken. A broken socket raises nothing, because only the peer needs to know.
    """

    def give_up_if_lost() -> None:
        if stream.is_input_lost:  # A program that doesn't read must not keep its socket.
            socket.wait_no_more()

    stream.on_end.append(give_up_if_lost)
    sending = start_task(_copy_to_stream(socket, stream, now))
    is_complete = False
    try:
        has_sent_all = await _copy_to_socket(stream, socket)
        await _await_delivery(stream)
        is_complete = has_sent_all
    finally:
        sending.cancel()
        socket.close(is_complete=is_complete)
        stream.reset(0)  # It changes no half that has ended.
        await cancel_and_wait(sending)


async def _copy_to_stream(socket: Socket, stream: ByteStream, now: Callable[[], float]) -> None:
    try:
        while data := await socket.receive():
            await stream.write(data)
    except StreamError:  # ``_await_delivery`` raises it too
        with suppress(OSError):
            await _drop_input(socket, stream, now)
    except OSError:
        stream.cut()
        stream.stop(0)
    else:
        stream.finish()
        # The other program may hang, so that no write would ever find out.
        socket.when_unwritable(partial(stream.stop, 0))


async def _drop_input(socket: Socket, stream: ByteStream, now: Callable[[], float]) -> None:
    """A program that only writes would never get to the reset behind its last bytes. So it loses those bytes."""
    deadline = now() + DROP_S
    while await socket.receive():
        if now() >= deadline:
            socket.wait_no_more()
            stream.stop(0)
            return


async def _copy_to_socket(stream: ByteStream, socket: Socket) -> bool:
    """Return whether the socket has got all bytes and their end."""
    try:
        while data := await stream.read():
            await socket.send(data)
        await socket.flush()
        socket.end_writing()
    except StreamClosed:  # by this side
        return False
    except StreamError as error:
        if isinstance(error, StreamReset) and error.code == CUT:
            with suppress(OSError):
                await socket.flush()
        raise
    except OSError:
        stream.stop(0)
        return False
    return True


async def _await_delivery(stream: ByteStream) -> None:
    """Wait for the end of our half. Raise what has broken it, even if no byte is missing so far."""
    with suppress(StreamError):
        await stream.wait_delivered()
    error = stream.write_error
    # Without a code, the peer's program has only closed its end. The system then resets a socket that sends more.
    is_only_closed = isinstance(error, StreamStopped) and error.code == 0
    if error is not None and not is_only_closed:
        raise error
