"""Drives the ``SendWindow``: collects what this node publishes, sends the frames, and makes publishers wait."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import EncodeError
from barrel_p2p.membership.peer import PathState
from barrel_p2p.membership.service import Membership
from barrel_p2p.metrics.instruments import PUBSUB_DROPPED
from barrel_p2p.overlay.broadcast import BroadcastDriver
from barrel_p2p.process.backpressure.gates import Gate
from barrel_p2p.pubsub import send_window, wire
from barrel_p2p.pubsub.chunks import Packer
from barrel_p2p.pubsub.known_topics import Topics
from barrel_p2p.pubsub.messages import Frame, Incarnation, key_of
from barrel_p2p.support.machine import Driver
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.pubsub")

COLLECT_S: Final = 0.001  # after which a stream of messages is flushed, even if its chunk isn't full
POLL_S: Final = 0.01  # while a stopping node waits for acknowledgements
MAX_IDLE_POLLS: Final = 500  # without an acknowledgement: five seconds, as for other messages at a stop

_WHY: Final = {
    "overflow": "send_hard_limit is reached. Use `await publish`, which waits for slow nodes",
    "absent": "it is down or cut off, or it hangs and lags by more than a quarter of send_hard_limit",
    "restarted": "it has restarted, and they were meant for its former run",
    "too_large": "a message is above its max_message",
    "stopped": "this node stops, and has waited in vain for an acknowledgement",
}


def epoch_ms(context: ServiceContext) -> int:
    """The wall time at which the monotonic clock showed 0."""
    return context.wall_ms() - int(context.now() * 1000)


class Sender(Driver):
    """Sends the messages that this node publishes.

    A message after a pause leaves at once. Later ones are collected until a turn of the event loop brings none.

    A frame costs as much as a hundred small messages, so a steady publisher should fill it.

    Attributes:
        congested: The topics of the nodes that publishers must wait for, each with its gate.
        flushed_at: When the last message went into the ``SendWindow``.
    """

    def __init__(
        self,
        context: ServiceContext,
        broadcasts: BroadcastDriver,
        membership: Membership,
        is_connected: Callable[[Incarnation], bool],
    ) -> None:
        max_bytes = context.options.send_hard_limit * 3 // 4  # the rest is for frames in channels, and the allocator
        window = min(context.options.send_high_water, max_bytes // 4 + 1)
        self.outbox = send_window.SendWindow(
            window=window, max_bytes=max_bytes, way_to=self._way_to, is_connected=is_connected
        )
        super().__init__(self.outbox, context)
        self._context = context
        self._broadcasts = broadcasts
        self._membership = membership
        self._packer = Packer(Codec(max_bytes=(1 << 32) - 1))  # each message was checked against the limits
        self._collects = False
        self._added = False  # in this turn
        self.congested: dict[Incarnation, tuple[Topics, Gate]] = {}  # until the node's congestion ends
        self.flushed_at = context.now()

    def add(self, topic: bytes, body: bytes) -> bool:
        """Publish an encoded message. Return whether it has filled a chunk."""
        full = self._packer.add(topic, body, self._context.now())
        self._added = True
        if not self._collects:
            self._collects = True
            self._context.call_soon(self._end_turn)
            self.flush()
        elif full:
            self.flush()
        return full

    def gates(self, topic: bytes) -> list[Gate]:
        """The closed gates of the nodes that subscribe to a topic."""
        key = key_of(topic)
        return [gate for topics, gate in self.congested.values() if topics.wants(key)]

    def flush(self) -> None:
        if chunks := self._packer.take():
            self.flushed_at = self._context.now()
            self.tell(send_window.Published(chunks))

    def _end_turn(self) -> None:
        self._collects, self._added = self._added, False
        if self._collects:
            self._context.call_soon(self._end_turn)
        if not self._collects or self._context.now() >= self.flushed_at + COLLECT_S:
            self.flush()

    async def finish(self) -> None:
        """Wait for the acknowledgements, for as long as any arrive."""
        polls, progress = 0, self.outbox.progress
        while not self.outbox.is_delivered and polls < MAX_IDLE_POLLS and not self._stopped:
            await self._context.sleep(POLL_S)
            polls, progress = polls + 1 if progress == self.outbox.progress else 0, self.outbox.progress
        for peer, count in self.outbox.undelivered().items():
            self._dropped(peer, count, "stopped", first=True)

    def stop(self) -> None:
        super().stop()
        for _, gate in self.congested.values():
            gate.open()
        self.congested.clear()

    def _way_to(self, node: Atom) -> send_window.Way:
        peer = self._membership.table[node]
        if peer.path is not PathState.ANSWERS:
            return "silent"
        return "direct" if peer.is_connected else "unconnected"

    def _perform(self, action: send_window.Action) -> None:
        match action:
            case send_window.Send():
                self._send(action)
            case send_window.CheckPath(peer):
                self._membership.paths.check(peer)
            case send_window.Congested(incarnation, None):
                self.congested.pop(incarnation)[1].open()
            case send_window.Congested(incarnation, Topics() as topics):
                if incarnation in self.congested:  # its topics have changed, so its publishers must check again
                    self.congested[incarnation][1].open()
                gate = Gate()
                gate.closed = True
                self.congested[incarnation] = (topics, gate)
            case send_window.Dropped(peer, count, reason, first):
                self._dropped(peer, count, reason, first=first)

    def _send(self, action: send_window.Send) -> None:
        context = self._context
        frame = Frame((context.name, context.creation), context.now(), epoch_ms(context), action.to, action.chunks)
        if action.broadcast:
            self._broadcasts.publish(wire.NAME, wire.of_frame(frame))
            return
        incarnation = action.to[0].incarnation
        try:
            context.send(incarnation[0], wire.NAME, wire.of_frame(frame))
        except EncodeError:  # the node was not connected when the message was checked
            self.tell(send_window.Refused(incarnation, action.chunks[0]))

    def _dropped(self, peer: Atom, count: int, reason: str, *, first: bool) -> None:
        label = "absent" if reason == "restarted" else reason
        self._context.telemetry.count(PUBSUB_DROPPED, peer, label, by=count)
        if first:
            text = "the subscribers on %s miss messages: %s"
            log.warning(text, peer, _WHY[reason], extra={"peer": peer, "reason": label})
