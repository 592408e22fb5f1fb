"""A simulated connection. It behaves like a QUIC connection wherever a service can tell.

Acknowledgements and keep-alives cost no events while all is well. After a fault, both ends check their situation
once a second. ``internals/data-plane.md`` ("Alive, slow, dead") has the behaviour that this follows.
"""

from __future__ import annotations

import asyncio
from bisect import insort
from collections import deque
from collections.abc import Callable
from contextvars import Context
from operator import itemgetter
from typing import Any, Final, cast

from barrel_p2p.distribution.connect.carrier_quic import KEEP_ALIVE_MS
from barrel_p2p.distribution.limits import HEADER, Limit, ServiceMessage, own_limits
from barrel_p2p.errors import DecodeError
from barrel_p2p.net.connection import WAS_LONG, CloseKind, CloseReason, Connection, Handler, Negotiated
from barrel_p2p.net.inbox import Batch, Inbox, Scheduler
from barrel_p2p.net.quic import NO_MESSAGE
from barrel_p2p.options import Options
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.node_name import host_of
from barrel_p2p.testing.world.links import Link, Links
from barrel_p2p.testing.world.loop import VirtualLoop

WINDOW: Final = 4 << 20  # bytes that QUIC takes from the send queue before the peer has read any: ``send_window``
LONG: Final = 128 << 10  # bytes of a message that others may pass, as in ``rust/src/frame/lanes.rs``
UNREACHABLE_MS: Final = 700  # of silence after a report of a closed port, until a node is dead: ``far_unreachable_ms``


class _Passing(bytes):
    """A message that passes others."""


class _Urgent(_Passing):
    """A passing message that is read while a mailbox is full."""


class SimulatedConnection(Connection):
    """One end of a connection. ``other`` is the other end.

    A message moves from ``_queue`` to ``_in_flight`` when the window has room, and then to ``other._arrived``.
    Urgent and passing messages start in ``_ahead`` instead, and need no window.
    """

    other: SimulatedConnection

    queued = 0
    streams = 0
    keeps_order = True

    def __init__(self, links: Links, link: Link, scheduler: Scheduler, options: Options, *, is_dialer: bool) -> None:
        self.closed = False
        self.setup_seconds = 0.0
        self.send = self._send
        self._links = links
        self._clock = links.clock
        self._link = link
        self._loop = cast(VirtualLoop, scheduler.loop)
        self._reader = asyncio.Handle(self._read, (), self._loop, Context())
        self._options = options
        self.is_dialer = is_dialer
        self._handler: Handler | None = None
        self._codec: Codec | None = None  # from the end of the handshake on
        self._max_frame = 0
        self._user_limit, self._service_limit = own_limits(options.max_message)
        # The way of a message:
        self._queue: deque[bytes] = deque()
        self._in_flight: deque[tuple[int, list[bytes]]] = deque()  # with the time of arrival
        self._arrived: deque[bytes] = deque()  # at this end
        self._ahead: list[bytes] = []
        self._ahead_ms = 0  # when the last of them arrives
        self._urgent_arrived: deque[bytes] = deque()
        self.inbox = Inbox(self, scheduler)
        self._sent = self._received = 0  # bytes
        self._through = self._before_long = self._end = 0  # see ``progress``
        self._flushing = self._congested = self._paused = False
        self._stalled = False  # a packet was lost, and all others wait for it
        self._watching = False
        self._heard_ms = 0
        self._suspected_ms: int | None = None
        self._peer_run: tuple[str, int] | None = None
        link.source.watchers[self] = self._watch_both

    @property
    def handler(self) -> Handler | None:
        return self._handler

    @handler.setter
    def handler(self, handler: Handler) -> None:
        self._handler = handler
        self._loop.call_soon(self._read)

    @property
    def peer_address(self) -> tuple[str, int]:
        return host_of(self._link.target.name), self._link.target.number

    @property
    def local_address(self) -> tuple[str, int]:
        return host_of(self._link.source.name), self._link.source.number

    def stats(self) -> dict[str, int]:
        return {"bytes_sent": self._sent, "bytes_received": self._received, "rtt_us": int(self._round_trip_ms * 1000)}

    @property
    def _round_trip_ms(self) -> float:
        return self._link.latency_ms + self.other._link.latency_ms

    def start_dist(self, agreed: Negotiated, received: bytes = b"") -> None:
        codec = self._options.codec(exact_empty_str=agreed.python_peer)
        codec = codec if agreed.native_records else codec.without_native_records()
        self._codec = codec.with_compact_payloads() if agreed.python_peer else codec
        self._max_frame = agreed.max_frame
        self._peer_run = agreed.peer_run

    # --- sending ------------------------------------------------------------------------------------------------------

    def encode_ahead(self, message: Any) -> object:
        assert self._codec is not None
        return self._codec.encode_ahead(message)

    def limit_sends(self, user: tuple[int, str], service: tuple[int, str]) -> None:
        self._user_limit, self._service_limit = Limit(*user), Limit(*service)

    def write(self, stream: int, data: bytes) -> None:
        self._enqueue(data)

    def _send(self, control: tuple[Any, ...], message: Any = NO_MESSAGE) -> int:
        return 0 if self.closed else self._enqueue(self._encode(control, message))

    def send_passing(self, control: tuple[Any, ...], message: Any, after: int) -> int | None:
        if self.closed:
            return None
        data = self._encode(control, message)
        if len(data) >= LONG or self._through < after or self.other._paused:
            return self._enqueue(data)
        self._ahead.append(_Passing(data))
        self._flush_soon()
        return None

    def progress(self) -> tuple[int, int, int]:
        return self._through, self._before_long, self._end

    @property
    def taken(self) -> int:
        """A simulated packet arrives at once, but a real peer acknowledges a long message bit by bit."""
        bandwidth = self._link.bandwidth
        if bandwidth is None or self._stalled or not self._link.works:
            return self._through
        for arrival_ms, packet in self._in_flight:
            if not isinstance(packet[0], _Passing):
                on_its_way = int((arrival_ms - self._clock.ms) * bandwidth / 1000)
                return self._through + max(0, sum(map(len, packet)) - on_its_way)
        return self._through

    def send_urgent(self, control: tuple[Any, ...], message: Any) -> None:
        if not self.closed:
            self._ahead.append(_Urgent(self._encode(control, message)))
            self._flush_soon()

    def _encode(self, control: tuple[Any, ...], message: Any) -> bytes:
        assert self._codec is not None
        data = self._codec.encode(control)
        limit = self._user_limit
        if type(message) is ServiceMessage:
            limit, message = self._service_limit, message.message
        payload, ordinary_size = (b"", 0) if message is NO_MESSAGE else self._codec.encode_payload(message)
        limit.check(HEADER + len(data) + ordinary_size)
        data += payload
        if self._links.tap is not None:
            self._links.tap(self._link.source.name, self._link.target.name, data)
        return data

    def _enqueue(self, data: bytes) -> int:
        if len(data) >= LONG:
            self._before_long = self._end
        self._end += len(data)
        self._queue.append(data)
        self.queued += len(data)
        if self.queued >= self._options.send_high_water:
            self._congested = True
        self._flush_soon()
        return self.queued + (WAS_LONG if len(data) >= LONG else 0)

    def _flush_soon(self) -> None:
        if not self._flushing:
            self._flushing = True
            self._clock.at(self._clock.ms, self.push)  # when the event loop rests

    def push(self) -> None:
        self._flushing = False
        if self._ahead:
            self._push_ahead()
        room, size, packet = WINDOW - self._sent + self.other._received, 0, []
        while self._queue and size < room and not self.closed:
            packet.append(self._queue.popleft())
            size += len(packet[-1])
        if not packet:
            return
        self.queued -= size
        self._sent += size
        self._transmit(packet, size)
        if self._congested and self.queued <= self._options.send_high_water // 4:
            self._congested = False
            self._loop.call_soon(self._writable)

    def _push_ahead(self) -> None:
        """Urgent and passing messages need no window, and don't wait for the bandwidth that earlier messages take."""
        packet, self._ahead = self._ahead, []
        self._sent += sum(map(len, packet))
        link = self._link
        ms = int(self._clock.ms + link.latency_ms + link.target.slow_ms + self._links.delay_ms())
        ms = self._ahead_ms = max(ms, self._ahead_ms)
        insort(self._in_flight, (ms, packet), key=itemgetter(0))
        self._clock.at(ms, self._arrive)

    def _writable(self) -> None:
        if self._handler is not None and not self.closed:
            self._handler.writable()

    def _transmit(self, packet: list[bytes], size: int) -> None:
        ms = int(self._link.transmit(size, self._clock.ms) + self._links.delay_ms())
        if self._in_flight:
            ms = max(ms, self._in_flight[-1][0])
        self._in_flight.append((ms, packet))
        self._clock.at(ms, self._arrive)

    def _arrive(self) -> None:
        if not self._link.works:
            self._stalled = True
            self._watch_both()
        other, in_flight = self.other, self._in_flight
        if not self._stalled and not other.closed:
            while in_flight and in_flight[0][0] <= self._clock.ms:
                for data in in_flight.popleft()[1]:
                    (other._urgent_arrived if type(data) is _Urgent else other._arrived).append(data)
                    if type(data) is bytes:
                        self._through += len(data)
            other._loop.take(other._reader)

    def _retransmit(self) -> None:
        self._stalled = False
        lost, self._in_flight = self._in_flight, deque()
        for _, packet in lost:
            self._transmit(packet, sum(map(len, packet)))
            if isinstance(packet[0], _Passing):
                self._ahead_ms = self._in_flight[-1][0]

    # --- receiving ----------------------------------------------------------------------------------------------------

    def _read(self) -> None:
        """Deliver one message at a time, because a node splits longer batches by the real time that they take."""
        while self._handler and not (self.closed or self.inbox.is_waiting):
            if self._urgent_arrived and self._codec is not None:
                data = self._urgent_arrived.popleft()
            elif self._arrived and not self._paused:
                data = self._arrived.popleft()
            else:
                break
            self._received += len(data)
            if self._codec is None:
                self._handler.stream_data(0, data, False)
            elif len(data) > self._max_frame:
                self.broke_rule(f"a message has {len(data)} bytes, more than the {self._max_frame} allowed")
            else:
                self._decode(self._codec, data)
        if self.other._queue and self._link.works and self.other._speaks:  # the window has room again
            self.other.push()

    def _decode(self, codec: Codec, data: bytes) -> None:
        try:
            control, end = codec.decode_prefix(data)
            message = NO_MESSAGE if end == len(data) else codec.decode_payload(data[end:], control)
        except DecodeError as error:
            self.broke_rule(str(error))
        else:
            self.inbox.take([(control, message)])

    @property
    def is_reading(self) -> bool:
        return not self.inbox.is_waiting

    def pause(self) -> None:
        self._paused = True

    def resume(self) -> None:
        self._paused = False
        self.go_on()

    def messages(self, batch: Batch) -> None:
        assert self._handler is not None
        self._handler.messages(batch)

    def hold(self) -> None:
        """``_read`` asks the inbox."""

    def go_on(self) -> None:
        if self._arrived or self._urgent_arrived:
            self._loop.call_soon(self._read)

    def failed(self, error: BaseException) -> None:
        self.close(0, "internal error")
        self._report(CloseReason("local", 0, "internal error"))
        raise error

    def broke_rule(self, text: str) -> None:
        self.close(0, text)
        self._report(CloseReason("protocol", 0, text))

    # --- ends ---------------------------------------------------------------------------------------------------------

    def close(self, code: int, reason: str) -> None:
        if not self.closed:
            self.vanish()
            ms = self._link.latency_ms + self._links.settings.jitter_ms  # it overtakes data that is slow or lost
            self._clock.after(ms, self._close_arrives, CloseReason("application", code, reason))

    def _close_arrives(self, reason: CloseReason) -> None:
        if self._link.works:
            self.other._lose(reason)

    def vanish(self) -> None:
        """End without a word to the peer or to the handler."""
        self.closed = True
        self._queue.clear()
        self._ahead.clear()
        self.queued = 0
        self._link.source.watchers.pop(self, None)
        self.other._watch()

    def _lose(self, reason: CloseReason) -> None:
        """End when the event loop has delivered the messages that came before."""

        def end() -> None:
            if not self.closed:
                self.vanish()
                self._report(reason)

        self._link.source.watchers.pop(self, None)
        self._loop.call_soon(self.inbox.then, end)

    def _report(self, reason: CloseReason) -> None:
        if self._handler is not None:
            self._handler.closed(reason)

    # --- signs of life ------------------------------------------------------------------------------------------------

    @property
    def _speaks(self) -> bool:
        """Whether the keep-alives of this end reach the other end."""
        port = self._link.source
        return self in port.watchers and not port.frozen and self._link.works

    async def probe(self, timeout: float) -> bool:
        deadline = self._loop.time() + timeout
        while not self.closed and self._loop.time() < deadline:
            await asyncio.sleep(min(timeout, max(self._round_trip_ms / 1000, 0.01)))
            if self._speaks and self.other._speaks:
                return True
            self._notice_reset()
        return False

    def _watch_both(self) -> None:
        self._watch()
        self.other._watch()

    def _watch(self) -> None:
        if not self._watching and not self.closed:
            self._watching = True
            self._heard_ms = self._clock.ms
            self._clock.after(self._round_trip_ms + self._links.rng.random() * self._keep_alive_ms, self._check_path)

    @property
    def _keep_alive_ms(self) -> int:
        return min(self._options.net_ticktime_ms // 4, KEEP_ALIVE_MS)

    def _check_path(self) -> None:
        """Do what QUIC does with a keep-alive and its answer."""
        now, port = self._clock.ms, self._link.source
        if self not in port.watchers:
            return
        if self.other._speaks and not port.frozen:
            self._heard_ms = now
            self._suspected_ms = None
        if self._speaks and self._stalled:
            self._retransmit()
        if self._speaks and self.other._speaks:
            self._watching = False
            self.push()
            return
        self._notice_reset()
        if port.frozen:
            self._suspected_ms = None
        elif self._learns_of_closed_port() and self._suspected_ms is None:
            self._suspected_ms = now
        if self._suspected_ms is not None and now - self._suspected_ms >= UNREACHABLE_MS:
            self._fail("unreachable", "the machine says that the peer's port is closed; its process has ended")
        elif now - self._heard_ms >= self._options.net_ticktime_ms:
            self._fail("timeout", "the peer was silent for too long")
        else:
            self._clock.after(UNREACHABLE_MS if self._suspected_ms == now else self._keep_alive_ms, self._check_path)

    def _learns_of_closed_port(self) -> bool:
        """Whether a packet brings a report, or another node of this machine has had one."""
        here, there = self._link.source.machine, self._link.target.machine
        is_reported = self._is_refused and there.reports_to(here)
        if self._peer_run is None or here is there:
            return is_reported
        if is_reported:
            here.post_notice(self._peer_run)
            return True
        is_silent = self._heard_ms < self._clock.ms
        return is_silent and here.has_notice(self._peer_run)

    @property
    def _is_refused(self) -> bool:
        """Whether the peer's host answers, but has this connection no more."""
        other = self.other
        return self._speaks and other._link.works and other not in other._link.source.watchers

    def _notice_reset(self) -> None:
        """A node that listens on the same port resets the connection. A dialer had a port of its own."""
        peer = self._link.target
        if self.is_dialer and self._is_refused and peer.listener is not None and not peer.frozen:
            self._fail("reset", "the peer has forgotten the connection")

    def _fail(self, kind: CloseKind, text: str) -> None:
        self._lose(CloseReason(kind, 0, text))
        self.other._watch()


class SteadyScheduler(Scheduler):
    """Gives lengthy work one step in each turn of the event loop. A real node measures the time of the steps."""

    __slots__ = ()

    def add(self, inbox: Inbox) -> None:
        self.queue(inbox.handle_next)

    def was_quick(self, inbox: Inbox) -> None:
        pass

    def queue(self, work: Callable[[], bool | None]) -> None:
        self._queue.append(work)
        if len(self._queue) == 1:
            self.loop.call_soon(self._next)

    def _next(self) -> None:
        if self._queue[0]():
            self._queue.rotate(-1)
        else:
            self._queue.popleft()
        if self._queue:
            self.loop.call_soon(self._next)
