"""Runs *tunnels*, each of which copies between a byte stream and a TCP socket.

The socket leads to an exposed server, comes from a client of a forwarded port, or is made by ``Stream.to_socket``.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import BarrelError, NotConnected, StreamError, StreamLost, StreamRefused, StreamReset
from barrel_p2p.net import tunnel_sockets
from barrel_p2p.net.discovery.dns import HostResolver
from barrel_p2p.net.quic_stream import SERVER_DOWN, ByteStream
from barrel_p2p.net.socket_pairs import SocketPairs
from barrel_p2p.net.tunnel_sockets import Socket
from barrel_p2p.streams.tunnel import run_tunnel
from barrel_p2p.support.blocks import asynccontextmanager
from barrel_p2p.support.clock import LoopClock, Timers
from barrel_p2p.support.platform.forks import keep_from_children
from barrel_p2p.support.platform.sockets import error_text, watcher_of
from barrel_p2p.support.repeat_log import RepeatLog
from barrel_p2p.support.tasks import Tasks, cancel_and_wait, cleanup_scope
from barrel_p2p.term.node_name import matches_any

log = logging.getLogger("barrel_p2p.streams")

#: Connections of one port that wait for their streams. Further ones wait in the system's backlog, without a descriptor.
MAX_OPENING: Final = 128
ACCEPT_RETRY_S: Final = 1.0  # after this OS process has run out of descriptors; as in asyncio
#: For the connections of a block that has ended. A client's last bytes and its close take one round trip.
CLOSING_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Offer:
    """An exposed server, and the patterns of the nodes that may use it."""

    host: str
    port: int
    to: tuple[str, ...]

    def admits(self, peer: str) -> bool:
        return matches_any(self.to, peer)


class Ports:
    """The tunnels of one incarnation of a node.

    Those of forwarded ports and sockets are tasks, and no processes. So they still work while the processes of a
    stopping node terminate, and perhaps save their states through them.
    """

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._runtime = runtime = context.runtime
        self._resolve = HostResolver()
        self._warnings = RepeatLog(log, logging.WARNING, runtime.loop)
        self._pairs = SocketPairs()
        self._tasks = Tasks(runtime.loop)
        self._listeners: set[_Listener] = set()  # an entry ends with its block

    def close(self) -> None:
        """The node has stopped."""
        for listener in self._listeners:
            listener.close()
        self._tasks.cancel()
        self._warnings.close()

    # --- exposed servers --------------------------------------------------------------------------------------------

    def record_refusal(self, offer: Offer, tag: bytes, peer: str) -> None:
        allowed = ", ".join(offer.to) or "nobody"
        text = (
            f"{peer} may not use {_shown(tag)}, which is exposed only to {allowed}. Add the node to `to` if it should"
        )
        self._warnings.log((tag, "not admitted"), text, extra={"peer": peer})

    async def serve(self, offer: Offer, tag: bytes, stream: ByteStream) -> None:
        """Connect a stream of a peer with the server. Raises StreamError if the stream breaks."""
        try:
            server = await tunnel_sockets.connect(offer.host, offer.port, self._resolve)
        except OSError as error:
            why = error_text(error) or f"no answer within {tunnel_sockets.CONNECT_S:g} s"
            text = f"{stream.peer} can't use {_shown(tag)}: no connection to {offer.host}:{offer.port}: {why}"
            self._warnings.log((tag, "server down"), text, extra={"peer": stream.peer})
            stream.reset(SERVER_DOWN)
        else:
            await run_tunnel(stream, server, self._context.now)

    # --- sockets ----------------------------------------------------------------------------------------------------

    def attach(self, stream: ByteStream, tag: bytes) -> socket.socket:
        """Run a tunnel to a new socket of this program, and return that socket."""
        ours, theirs = self._pairs.make()
        task = self._start(self._carry_socket(stream, tag, ours), ours)
        task.add_done_callback(lambda _: stream.reset(0))  # The task may be cancelled before it begins.
        return theirs

    async def _carry_socket(self, stream: ByteStream, tag: bytes, ours: Socket) -> None:
        try:
            await run_tunnel(stream, ours, self._context.now)
        except StreamError as error:
            self._report(error, tag, stream.peer, is_fault=_is_turned_away(error))

    # --- forwarded ports --------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def forward(
        self, open_stream: Callable[[], Awaitable[ByteStream]], tag: bytes, peer: str, host: str, port: int
    ) -> AsyncIterator[int]:
        """See ``Streams.forward``."""
        connections: set[asyncio.Task[None]] = set()

        def accepted(client: Socket) -> None:
            task = self._start(self._carry_client(client, listener, open_stream, tag, peer), client)
            connections.add(task)
            task.add_done_callback(connections.discard)

        listening = await tunnel_sockets.listen(host, port, self._resolve)
        listener = self._runtime.fresh_variables().run(_Listener, listening, accepted, self._warnings)
        self._listeners.add(listener)
        try:
            if self._runtime.has_stopped:  # while the host name was resolved
                listener.close()
            yield listener.port
            listener.accept()  # A client may have connected and written in this very turn.
            listener.close()
            if connections:
                with suppress(TimeoutError):
                    async with self._context.timeout(CLOSING_S):
                        await asyncio.wait(connections)
        finally:
            listener.close()
            self._listeners.discard(listener)
            with cleanup_scope():
                await cancel_and_wait(*connections)

    async def _carry_client(
        self,
        client: Socket,
        listener: _Listener,
        open_stream: Callable[[], Awaitable[ByteStream]],
        tag: bytes,
        peer: str,
    ) -> None:
        try:
            stream = await open_stream()
        except (BarrelError, OSError) as error:  # TimeoutError is an OSError
            self._report(error, tag, peer, is_fault=True)
            return
        finally:
            listener.opened()
        try:
            await run_tunnel(stream, client, self._context.now)
        except StreamError as error:
            self._report(error, tag, peer, is_fault=_is_turned_away(error) or isinstance(error, StreamLost))

    # --- helpers ----------------------------------------------------------------------------------------------------

    def _start(self, tunnel: Coroutine[Any, Any, None], end: Socket) -> asyncio.Task[None]:
        task = self._tasks.start(tunnel, self._runtime.fresh_variables())
        task.add_done_callback(lambda _: end.close())  # The task may end before its tunnel begins.
        return task

    def _report(self, error: Exception, tag: bytes, peer: str, *, is_fault: bool) -> None:
        """Log why a connection was reset. Its program sees only the reset."""
        why = f"{error}. It may also be exposed only to other nodes" if isinstance(error, StreamRefused) else error
        text = f"a connection to {_shown(tag)} of {peer} was reset: {why}"
        if is_fault and not self._runtime.has_stopped:
            cause = error.reason if isinstance(error, NotConnected) else ""
            self._warnings.log((tag, peer, type(error).__name__, cause), text, extra={"peer": peer})
        else:
            log.info("%s", text, extra={"peer": peer})


class _State(Enum):
    ACCEPTING = auto()
    FULL = auto()  # ``MAX_OPENING`` connections wait for their streams
    FAILING = auto()  # until a timer fires
    CLOSED = auto()


class _Listener:
    """A forwarded port. It passes each connection to ``accepted``, which has to call ``opened`` later."""

    def __init__(self, listening: socket.socket, accepted: Callable[[Socket], None], warnings: RepeatLog) -> None:
        loop = asyncio.get_running_loop()
        self.port: Final[int] = listening.getsockname()[1]
        self._socket = listening
        self._accepted = accepted
        self._warnings = warnings
        self._watcher = watcher_of(loop)
        self._timers = Timers(LoopClock(loop))
        self._opening = 0
        self._state = _State.CLOSED
        self._become(_State.ACCEPTING)
        keep_from_children(self)

    def descriptors(self) -> list[int]:
        return [self._socket.fileno()]

    def accept(self) -> None:
        """Take the connections that wait."""
        while self._state is _State.ACCEPTING:
            try:
                client, _ = self._socket.accept()
            except (BlockingIOError, ConnectionError):  # none waits, or this one has left
                return
            except OSError as error:
                text = f"the forwarded port {self.port} can't accept a connection: {error_text(error)}"
                self._warnings.log(self.port, text)
                self._become(_State.FAILING)
                self._timers.start("retry", ACCEPT_RETRY_S, partial(self._become, _State.ACCEPTING))
                return
            self._opening += 1
            if self._opening >= MAX_OPENING:
                self._become(_State.FULL)
            self._accepted(Socket(client))

    def opened(self) -> None:
        """A connection has got its stream, or has failed."""
        self._opening -= 1
        if self._state is _State.FULL:
            self._become(_State.ACCEPTING)

    def close(self) -> None:
        """Idempotent."""
        self._become(_State.CLOSED)
        self._timers.close()
        self._socket.close()

    def _become(self, state: _State) -> None:
        if self._state is _State.ACCEPTING:
            self._watcher.remove_reader(self._socket.fileno())
        self._state = state
        if state is _State.ACCEPTING:
            self._watcher.add_reader(self._socket.fileno(), self.accept)


def _is_turned_away(error: StreamError) -> bool:
    """Whether the connection has never reached a server. Other resets are the ordinary doing of the programs."""
    return isinstance(error, StreamRefused) or (isinstance(error, StreamReset) and error.code == SERVER_DOWN)


def _shown(tag: bytes) -> str:
    return repr(tag.decode(errors="backslashreplace"))
