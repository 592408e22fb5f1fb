"""The queue for a peer whose channel is not up yet."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from typing import Any

from barrel_p2p.distribution.channel import Channel, Urgency
from barrel_p2p.distribution.control import reg_send, without_token
from barrel_p2p.distribution.limits import ENVELOPE, HEADER, ServiceMessage, own_limits
from barrel_p2p.errors import ChannelOverflow, EncodeError
from barrel_p2p.net.quic import NO_MESSAGE
from barrel_p2p.options import Options
from barrel_p2p.process.backpressure.gates import Gate
from barrel_p2p.process.backpressure.queues import SendQueues
from barrel_p2p.process.process import Process
from barrel_p2p.support.futures import set_exception, set_result
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.types import Atom, Pid

#: Gets a message that is too large or too new for the peer: the channel, the control term, the message and the error.
OnTooLarge = Callable[[Channel, tuple[Any, ...], Any, EncodeError], None]
#: The sender, the control message and the message. Then the name and the urgency of ``send_to_name``.
_Queued = tuple[Process | None, bytes, bytes | None, Atom | None, Urgency]


class Pending:
    """Takes messages as a ``Channel`` does, in order and within the same bounds. ``future`` gives the channel.

    ``cause`` is the service or the process that needs the channel.

    Messages are encoded when they are queued. A term without an exact form therefore raises at ``send``, and a list
    that its sender changes afterwards arrives unchanged. The limits of the peer are not known yet. So a queued message
    may be as large as that of a service.
    """

    def __init__(
        self, name: Atom, codec: Codec, options: Options, send_queues: SendQueues, cause: Hashable = None
    ) -> None:
        self._send_queues = send_queues
        self.name = name
        self.cause = cause
        self.gate = Gate()
        self.unlinks: dict[tuple[Pid, Pid], int] = {}
        self.future: asyncio.Future[Channel] = asyncio.get_running_loop().create_future()
        self.future.add_done_callback(_retrieve)
        self._codec = codec
        self._queue: list[_Queued] = []
        self._size = 0
        self._limits = own_limits(options.max_message)
        self._high_water = options.send_high_water
        self._hard_limit = options.send_hard_limit

    def send(self, sender: Process | None, control: tuple[Any, ...], message: Any = NO_MESSAGE) -> None:
        """Queue one message. Raises EncodeError or, past the hard limit, ChannelOverflow. Nothing is queued then."""
        self._add(sender, control, message, None, Urgency.NONE)

    def send_to_name(self, sender: Pid, name: Atom, message: Any, urgency: Urgency = Urgency.NONE) -> None:
        """Like ``Channel.send_to_name``. Only ``hand_over`` knows whether the peer understands the message."""
        self._add(None, reg_send(sender, name), ServiceMessage(message), name, urgency)

    def _add(
        self, sender: Process | None, control: tuple[Any, ...], message: Any, name: Atom | None, urgency: Urgency
    ) -> None:
        if self.cause is None:
            self.cause = control[1] if sender is None else sender.pid  # mostly the process that a signal comes from
        encoded = self._codec.encode(control)
        limit = self._limits.user
        if type(message) is ServiceMessage:
            limit, message = self._limits.service, message.message
        payload = None if message is NO_MESSAGE else self._codec.encode(message)
        size = len(encoded) + len(payload or b"")
        limit.check(HEADER + size)
        self._limits.service.check(ENVELOPE + size)
        size += self._size
        if size > self._hard_limit:
            raise ChannelOverflow(
                f"{self._size} bytes already wait for the connection to {self.name}, which is still being set up; "
                f"this message would pass send_hard_limit={self._hard_limit} and was not sent: let senders await now "
                "and then"
            )
        self._queue.append((sender, encoded, payload, name, urgency))
        self._size = size
        if size > self._high_water:
            self._send_queues.at(self.name, self.gate).filled(sender, size, self._hard_limit)

    def __len__(self) -> int:
        return len(self._queue)

    def count_messages(self) -> int:
        """How many messages come from the program, and not from the node's own processes, as the answer to a ping does.

        Services recover from a loss, and links and monitors fire.
        """
        senders = [sender for sender, _, payload, name, _ in self._queue if payload is not None and name is None]
        return sum(sender is None or sender.pid not in sender.runtime.protected for sender in senders)

    def hand_over(self, channel: Channel, too_large: OnTooLarge) -> None:
        """Send the queue on ``channel``. Release the waiting senders and those who await the channel."""
        channel.unlinks.update(self.unlinks)
        queue, self._queue = self._queue, []
        try:
            for sender, encoded, payload, name, urgency in queue:
                if name in channel.lacks:
                    continue
                control = self._codec.decode(encoded)
                if not channel.is_python:
                    control = without_token(control)
                message = NO_MESSAGE if payload is None else self._codec.decode(payload)
                allowed = message if payload is None else ServiceMessage(message)
                try:
                    if name is None:
                        channel.put(sender, control, allowed)
                    else:
                        channel.put_system(control, allowed, urgency)
                except EncodeError as error:
                    too_large(channel, control, message, error)
        finally:
            self.gate.open()
            set_result(self.future, channel)

    def fail(self, error: Exception) -> None:
        self._queue.clear()
        if self.gate.queue is not None:
            self.gate.queue.is_unreachable = True
        self.gate.open()
        set_exception(self.future, error)


def _retrieve(future: asyncio.Future[Channel]) -> None:
    """A plain send asks for a channel and never awaits the future. Asyncio would report its exception as lost."""
    if not future.cancelled():
        future.exception()
