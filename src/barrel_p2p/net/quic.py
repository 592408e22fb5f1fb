"""The QUIC carrier: connections to other nodes on an asyncio event loop.

``QuicTransport`` watches the sockets of one native endpoint and passes its events on to ``QuicConnection`` objects. The
extension does all costly work (UDP, TLS, QUIC, framing, terms), in one call per batch. ``internals/data-plane.md``
describes how the parts share the work.

::

    transport = QuicTransport(
        codec, exact_codec=exact, certificate=der, private_key=pkcs8, reset_key=secret, on_accept=accepted
    )
    host, port = await transport.listen("127.0.0.1", 0)
    connection = await transport.dial("127.0.0.1", 9100, timeout=5.0)
    connection.handler = my_handler
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from barrel_p2p import _native
from barrel_p2p._native import NO_MESSAGE as NO_MESSAGE
from barrel_p2p.disk.files import MORE_THREADS
from barrel_p2p.errors import ConfigError, NotConnected
from barrel_p2p.net.connection import GAVE_WAY, STOPPING, CloseKind, CloseReason
from barrel_p2p.net.quic_connection import REPORTS, QuicConnection
from barrel_p2p.net.transport import NO_DESCRIPTOR, Transport, cannot_bind, listen_ip
from barrel_p2p.support import fast
from barrel_p2p.support.cork import Cork
from barrel_p2p.support.futures import set_exception
from barrel_p2p.support.platform.forks import keep_from_children, keep_loop_from_children
from barrel_p2p.support.platform.readers import Readers
from barrel_p2p.support.shown import printable
from barrel_p2p.term.codec import Codec

log = logging.getLogger("barrel_p2p.quic")

#: Under this protocol, each message of the distribution handshake has a length. erlang_quic has it since 3.7.1.
FRAMED_ALPN: Final = b"erlang-dist-2"
ALPNS: Final = (FRAMED_ALPN, b"erlang-dist")
MESSAGES: Final = _native.MESSAGES

Event = tuple[Any, ...]


class QuicTransport(Transport):
    """The sockets and QUIC connections of one node on the running event loop.

    Several transports can live in one OS process.

    Args:
        codec: Encodes and decodes the messages of Erlang nodes.
        exact_codec: Encodes and decodes those of Python nodes. It has ``exact_empty_str``.
        certificate: Our TLS certificate (DER).
        private_key: The key of the certificate (PKCS#8 DER).
        reset_key: 64 secret bytes that survive restarts. With them a restarted node can tell its peers at once that
            their connections are gone.
        on_accept: Called with each inbound connection after its TLS handshake. It must set the handler.
        alpns: The protocols that TLS offers and accepts, the preferred one first.
        high_water: A connection with this many queued bytes is congested.
        busy_wait_us: Time to look for more messages before the loop sleeps, see ``BusyWait``.
        options: Every name in ``_native.QUIC_OPTIONS``: ``idle_timeout_ms``, ``max_unauthenticated``, ...

    Raises:
        ConfigError: The key doesn't belong to the certificate, or an option is unknown.
    """

    __slots__ = ("_connections", "_endpoint", "_messages_came", "busy_wait", "loop")  # for the fast path

    def __init__(
        self,
        codec: Codec,
        *,
        exact_codec: Codec,
        certificate: bytes,
        private_key: bytes,
        reset_key: bytes,
        on_accept: Callable[[QuicConnection], None],
        alpns: tuple[bytes, ...] = ALPNS,
        high_water: int = 1 << 20,
        busy_wait_us: int = 0,
        **options: int,
    ) -> None:
        unknown = options.keys() - set(_native.QUIC_OPTIONS)
        if unknown:
            known = ", ".join(sorted(_native.QUIC_OPTIONS))
            raise ConfigError(f"unknown QUIC option {', '.join(sorted(unknown))}; known options: {known}")
        super().__init__(codec, exact_codec, busy_wait_us, log)
        self.cork = Cork(self.loop)
        self._identity: dict[str, Any] = {
            "certificate": certificate,
            "private_key": private_key,
            "reset_key": reset_key,
            "alpns": alpns,
        }
        self._options = {"send_high_water": high_water, "send_low_water": high_water // 4, **options}
        self._on_accept = on_accept
        self._endpoint: _native.QuicEndpoint | None = None
        self._listens_on_one_address = False
        self._connections: dict[int, QuicConnection] = {}  # until the connection has ended
        self._inbound: dict[int, QuicConnection] = {}  # until its TLS handshake ends
        self._dials: dict[int, asyncio.Future[None]] = {}
        self._readers = Readers(self.loop)
        keep_from_children(self)
        keep_loop_from_children(self.loop)
        self._timer: asyncio.TimerHandle | None = None
        self._messages_came = False
        self._dispatch: dict[int, Callable[..., None]] = {
            _native.ACCEPTED: self._accepted,
            _native.CONNECTED: self._connected,
            _native.CLOSED: self._closed,
            _native.DETACHED: self._detached,
        }

    # --- public ---------------------------------------------------------------------------------------------

    async def listen(
        self, host: str, port: int, announce: Callable[[tuple[str, int]], Awaitable[None]] | None = None
    ) -> tuple[str, int]:
        """Open the listening socket and return its address with the real port.

        Args:
            host: An IP address of this host, or ``0.0.0.0`` or ``::`` for all of them.
            port: A UDP port, or 0 for a free one.
            announce: Gets the address. No packet is read until it returns.

        Raises:
            ConfigError: The address can't be bound. The message says what to do.
        """
        if self._endpoint is not None:
            raise ConfigError("this transport is already open: call listen once, before the first dial")
        address = listen_ip(host)
        endpoint = self._open((str(address), port))
        self._listens_on_one_address = not address.is_unspecified
        assert endpoint.listen_address is not None and endpoint.listen_fd is not None
        if announce is not None:
            await announce(endpoint.listen_address)
        self.watch(endpoint.listen_fd)
        return endpoint.listen_address

    async def dial(self, host: str, port: int, *, timeout: float, fd: int | None = None) -> QuicConnection:
        """Connect to a peer. The caller must set the connection's handler before ``start_dist``.

        Args:
            host: An IP address.
            port: Its UDP port.
            timeout: Seconds for the QUIC and TLS handshake.
            fd: A bound UDP socket to use instead of a new one. The caller has to close it.

        Raises:
            NotConnected: Nobody answered in time, or the handshake failed. The message says how.
            OSError: This process may open no more files, or start no more threads.
        """
        started = self.loop.time()
        endpoint = self._endpoint or self._open(None)
        where = f"{host}:{port}"
        try:
            native = endpoint.connect(host, port, host, fd)  # TLS sends no server name for an address
        except (OSError, ValueError) as error:
            if isinstance(error, OSError) and error.errno in NO_DESCRIPTOR:
                raise
            raise NotConnected(f"can't dial {where}: {error}") from error
        self._flush()  # the peer can begin its part
        connection = QuicConnection(native, self)
        dialed: asyncio.Future[None] = self.loop.create_future()
        self._connections[native.id] = connection
        self._dials[native.id] = dialed
        self.watch(native.fd)
        try:
            async with asyncio.timeout(timeout):
                await dialed
        except TimeoutError:
            answered = not connection.closed and connection.stats()["datagrams_received"] > 0
            connection.close(0, "dial timeout")
            if answered:  # a node rate-limits its refusals, and ignores further dialers after its Retry
                text = f"{where} answered, but did not finish the handshake within {timeout:g} s. It may be busy"
                raise NotConnected(text, "busy") from None
            text = f"no answer from {where} (UDP) within {timeout:g} s: it is down, or a firewall blocks that port"
            raise NotConnected(text, "no_answer") from None
        except BaseException:
            connection.close(GAVE_WAY, "dial cancelled")
            raise
        finally:
            del self._dials[native.id]
        connection.setup_seconds = self.loop.time() - started
        return connection

    def set_certificate(self, certificate: bytes, private_key: bytes) -> None:
        """Use another certificate (DER) and key (PKCS#8 DER) for new connections. Open connections stay.

        Raises:
            ConfigError: The key doesn't belong to the certificate. Nothing changed.
        """
        if self._endpoint is not None:
            self._drive()  # peers that have come so far were shown the old certificate
            self._endpoint.set_certificate(certificate, private_key)
        self._identity |= {"certificate": certificate, "private_key": private_key}

    async def close(self, reason: str = STOPPING) -> None:
        """Close all connections and sockets, and tell the peers. Handlers are not called. Idempotent."""
        endpoint, self._endpoint = self._endpoint, None
        if endpoint is None:
            return
        for connection in self._connections.values():
            connection.end(reason)
        for dialed in self._dials.values():
            set_exception(dialed, NotConnected(reason))
        if self._timer is not None:
            self._timer.cancel()
        self._readers.clear()
        self.scheduler.close()
        endpoint.close(0, reason)
        self._connections.clear()
        self._inbound.clear()

    def turned_away(self) -> dict[str, int]:
        """Count the dialers that got no handshake, by reason; see ``docs/reference/metrics.md``."""
        return {} if self._endpoint is None else self._endpoint.turned_away()

    def strangers(self) -> int:
        """Return the number of inbound connections whose peers have not shown who they are."""
        return 0 if self._endpoint is None else self._endpoint.strangers()

    # --- one turn of the loop -------------------------------------------------------------------------------

    def _receive(self, fd: int) -> None:
        # Twin in Rust: `handle` in rust/src/py/fast/packets.rs. Change both.
        if self._endpoint is None:
            return
        events = None
        try:
            events = self._endpoint.receive(fd)
            if not fast.handle(self, events):
                self._answer(self.deliver(self._handle, events))
        except BaseException as error:
            if events is not None or not isinstance(error, OSError):
                self._interrupted(events, error)
                raise
            # This is never a report from the network: the extension reads past them.
            log.error("UDP socket %d was closed by other code of this program: %s. Restart the node", fd, error)
            self._readers.remove(fd)
            self._drive()

    def _drive(self) -> None:
        """Do the work of a timer, of the watcher thread, or the rest of the last batch."""
        if self._endpoint is None:
            return
        events = None
        try:
            events = self._endpoint.drive()
            self._handle(events)
            self._answer(resumed=False)
        except BaseException as error:
            self._interrupted(events, error)
            raise

    def _interrupted(self, unhandled: list[Event] | None, error: BaseException) -> None:
        """Close the connections whose events an exception has cost, such as Ctrl-C. None: it is unknown which."""
        self.loop.call_soon(self._drive)  # for the flush and the timer
        affected = {event[1] for event in unhandled or () if event[0] != _native.DETACHED}
        for id, connection in list(self._connections.items()):
            if unhandled is None or id in affected:
                self.failed(connection, error)
        self._handle([event for event in unhandled or () if event[0] in self._dispatch])

    def _handle(self, events: list[Event]) -> None:
        """Handle events, and remove them from the list. After an interrupt, it has those that aren't finished."""
        while events:
            event = events[0]
            what = event[0]
            try:
                if what == MESSAGES:
                    self._messages_came = True
                    self._connections[event[1]].inbox.take(event[2])
                elif what in self._dispatch:
                    self._dispatch[what](*event[1:])
                else:
                    connection = self._connections[event[1]]
                    self.guard(connection, REPORTS[what], connection, *event[2:])
            except Exception:  # the other events may belong to other peers
                log.exception("internal error: an event of kind %s is lost", what)
            del events[0]

    def _answer(self, resumed: bool) -> None:
        """Flush when the receivers have run, so that their answers share a packet with the acknowledgement."""
        # Twin in Rust: `answer` in rust/src/py/fast/packets.rs. Change both.
        if self._messages_came and not resumed:
            self.wake()
        else:
            self._flush()
        if self._messages_came:
            self._messages_came = False
            self.busy_wait.messages_came()

    def wake(self, at_once: bool = False) -> None:
        """Flush in this turn of the loop. The extension calls this when it queues the first message after a flush.

        It doesn't after ``receive`` and ``drive``, because a flush always follows them.

        ``at_once``: enough is queued for the peer to start to work on it.
        """
        if at_once:
            self._flush()
        elif self.cork.holds:
            self.cork.flush_soon(self._flush)
        else:
            self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        # Twin in Rust: `answer` in rust/src/py/fast/packets.rs. Change both.
        if self._endpoint is None:
            return
        sent, delay = self._endpoint.flush()
        if sent:
            self.busy_wait.has_sent = True
        if delay is not None:  # the endpoint needs its timer earlier than before
            self._drive_in(delay)

    def _drive_in(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self.loop.call_later(seconds, self._drive)

    # --- events ---------------------------------------------------------------------------------------------

    def _accepted(self, id: int, native: _native.QuicConnection) -> None:
        connection = self._connections[id] = self._inbound[id] = QuicConnection(native, self)
        connection.certificate_der = self._identity["certificate"]
        connection.is_pinned = self._listens_on_one_address

    def _connected(self, id: int, certificate: bytes | None, alpn: bytes) -> None:
        connection = self._connections[id]
        connection.alpn = alpn
        if connection.is_dialer:
            connection.certificate_der = certificate
        dialed = self._dials.get(id)
        if dialed is not None and not dialed.done():
            dialed.set_result(None)
        elif self._inbound.pop(id, None) is not None:
            self.guard(connection, self._on_accept, connection)

    def _closed(self, id: int, kind: CloseKind, code: int, text: str) -> None:
        self._connections[id].inbox.then(partial(self._forget, id, kind, code, text))

    def _forget(self, id: int, kind: CloseKind, code: int, text: str) -> None:
        connection = self._connections.pop(id, None)
        if connection is None:
            return  # the transport was closed while messages were waiting for their turn
        text = printable(text)  # the peer may have written it
        self._inbound.pop(id, None)
        dialed = self._dials.get(id)
        if dialed is not None and not dialed.done():
            host, port = connection.peer_address
            dialed.set_exception(NotConnected(f"{host}:{port}: {text or kind}", kind, code))
        self.guard(connection, connection.ended, CloseReason(kind, code, text))

    def _detached(self, fd: int) -> None:
        assert self._endpoint is not None
        self._readers.remove(fd)
        self._endpoint.release(fd)

    def descriptors(self) -> list[int]:
        return self._readers.descriptors()

    # --- sockets --------------------------------------------------------------------------------------------

    def _open(self, listen: tuple[str, int] | None) -> _native.QuicEndpoint:
        try:
            self._endpoint = _native.QuicEndpoint(
                self._codec, self.wake, listen=listen, options=self._options, **self._identity
            )
        except OSError as error:
            if listen is None:
                raise
            if isinstance(error, BlockingIOError):  # No bind fails so, but the start of the endpoint's thread does.
                raise ConfigError(f"can't start the thread that watches the network: {MORE_THREADS}") from error
            raise cannot_bind("UDP", *listen, error) from error
        self._readers.add(self._endpoint.alarm_fd, self._drive)
        if self._endpoint.ports_fd is not None:
            self.watch(self._endpoint.ports_fd)
        return self._endpoint

    def watch(self, fd: int) -> None:
        """Read from a socket of the endpoint, until the endpoint gives it up (``DETACHED``)."""
        self._readers.add(fd, self._receive, fd)
