"""Bounds the queue of a listener that has no ``max_mailbox``, so that a stalled reader can't take its node's memory.

Publishers wait once the unread messages of other nodes take ``send_hard_limit``. A reader that only lags behind then
sets their pace. One that reads nothing for a lease would hold them up for ever, so its block ends with ``Exit``.

A listener that keeps up pays nothing for this. Only chunks that find a queue are counted, and a read isn't reported:
the counter of the process shows which chunks are read.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from typing import Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.process.bounded import OVERHEAD
from barrel_p2p.process.process import Process
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.pubsub")

POLL_S: Final = 0.05  # between two checks of a full queue


class Unread:
    """The unread chunks of one listener.

    Attributes:
        on_room: Each is called once, when the queue is no longer full, or its listener has ended.
    """

    def __init__(self, context: ServiceContext, process: Process) -> None:
        self._context = context
        self._process = process
        self._chunks: deque[tuple[int, int]] = deque()  # ``process.taken`` after the last message of each, and its size
        self._bytes = 0
        self._timers = Timers(context)
        self.on_room: list[Callable[[], None]] = []

    def add(self, count: int, size: int) -> bool:
        """Count the latest messages in the queue. Return whether their publisher must wait."""
        process = self._process
        size += count * OVERHEAD
        self._chunks.append((process.taken + len(process.mailbox), size))
        self._bytes += size
        if not self._is_full():
            return False
        self._timers.ensure("poll", POLL_S, self._poll, process.taken, 0)
        return True

    def close(self) -> None:
        self._timers.close()
        self._make_room()

    def _is_full(self) -> bool:
        while self._chunks and self._chunks[0][0] <= self._process.taken:
            self._bytes -= self._chunks.popleft()[1]
        return self._bytes >= self._context.options.send_hard_limit

    def _poll(self, taken: int, idle_polls: int) -> None:
        """It counts polls and not seconds, because the reader had no turn either while the event loop was blocked."""
        process = self._process
        idle_polls = idle_polls + 1 if process.taken == taken else 0
        if not self._is_full():
            self._make_room()
        elif idle_polls * POLL_S * 1000 < self._context.options.lease_ms:
            self._timers.start("poll", POLL_S, self._poll, process.taken, idle_polls)
        else:
            self._end_listener()

    def _end_listener(self) -> None:
        text = (
            "the %s has stopped reading, and is ended: its queue takes send_hard_limit, so publishers wait for it. "
            "To choose what a full queue does, pass max_mailbox and when_full"
        )
        log.warning(text, self._process.label)
        self._process.mailbox.clear()  # A suspended generator would keep it until its next read.
        self._chunks.clear()
        self._bytes = 0
        self._context.runtime.terminate(self._process, Atom("mailbox_full"))
        self._make_room()

    def _make_room(self) -> None:
        hooks, self.on_room = self.on_room, []
        for hook in hooks:
            hook()
