"""The queue of messages to the replicas of a node that take too long to be handled at once.

Merging a large delta takes long. So it is cut into slices, and a few of them are merged in each turn of the event loop.
Until all are merged, later messages of the same peer wait, and its channel is not read.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.carrier import Carrier

log = logging.getLogger("barrel_p2p.replica")

MAX_LOST: Final = 8  # closed channels whose deltas are still merged; each has up to 16 MiB of messages

Handler = Callable[[Any], None]
"""Handles one event. The ``tell`` of a replica."""


class Arrivals:
    """The events that wait for their turn. The channels take turns, too."""

    def __init__(self, carrier: Carrier) -> None:
        self._carrier = carrier
        self._waiting: dict[Channel, deque[tuple[Handler, Iterator[Any]]]] = {}
        self._queued = False

    def __contains__(self, channel: Channel) -> bool:
        """Whether something of this peer is waiting."""
        return channel in self._waiting

    def add(self, channel: Channel, handler: Handler, events: Iterator[Any]) -> None:
        """Handle the events of one message later, one after the other."""
        if not self._queued:
            self._queued = True
            self._carrier.turns.queue(self._handle_next)
        if channel not in self._waiting:
            lost = [one for one in self._waiting if one.close_kind is not None]
            if len(lost) >= MAX_LOST:  # the copies are compared when the peer is back
                del self._waiting[lost[0]]
            self._waiting[channel] = deque()
            channel.wait_for(self)
        self._waiting[channel].append((handler, events))

    def clear(self) -> None:
        """Forget all events, because the node stops."""
        for channel in self._waiting:
            channel.caught_up(self)
        self._waiting.clear()

    def _handle_next(self) -> bool:
        """Handle one event. Return whether there are more."""
        if self._waiting:  # else the node stops
            channel = next(iter(self._waiting))
            messages = self._waiting[channel]
            handler, events = messages[0]
            try:
                event = next(events, None)
                if event is None:
                    messages.popleft()
                else:
                    handler(event)
            except Exception:  # a bug of ours costs one slice, not the channel
                log.exception("internal error: a message of %s failed", channel.name, extra={"peer": channel.name})
            if self._waiting.pop(channel, None):
                self._waiting[channel] = messages
            else:
                channel.caught_up(self)
        self._queued = bool(self._waiting)
        return self._queued
