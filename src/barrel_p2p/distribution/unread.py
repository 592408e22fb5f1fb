"""Bounds the queue of a listener that has no ``max_mailbox``, so that a stalled reader can't take its node's memory.

Publishers wait once the unread messages of other nodes take ``send_hard_limit``. A reader that only lags behind then
sets their pace. One that reads nothing for a lease would hold them up for ever, so its block ends with ``Exit``.
Gossip and Phoenix can't make their publishers wait, so their listeners also end at twice the limit.

A listener that keeps up pays nothing for this. Only chunks that find a queue are counted, and a read isn't reported:
the counter of the process shows which chunks are read.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.process.bounded import OVERHEAD, weight_of
from barrel_p2p.process.process import RUNNING, Process
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.pubsub")

POLL_S: Final = 0.05  # between two checks of a full queue


class Listeners:
    """The listeners of a service that have no ``max_mailbox``."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._unread: dict[Process, Unread | None] = {}  # None until the listener has lagged behind

    def add(self, process: Process) -> None:
        self._unread[process] = None

    def remove(self, process: Process) -> None:
        unread = self._unread.pop(process, None)
        if unread is not None:
            unread.close()

    def unread_of(self, process: Process) -> Unread | None:
        """None for a process that is no such listener, or has ended."""
        if process not in self._unread:
            return None
        if process.status != RUNNING:  # A generator's block stays open until its next read, which only raises.
            process.mailbox.clear()
            return None
        unread = self._unread[process]
        if unread is None:
            unread = self._unread[process] = Unread(self._context, process)
        return unread

    def count_unpaced(self, processes: Iterable[Process], message: Any) -> None:
        """Count a message that these subscribers have just got from a publisher that never waits."""
        if not self._unread:
            return
        size = 0
        for process in [each for each in processes if len(each.mailbox) > 1]:
            if unread := self.unread_of(process):
                size = size or weight_of(message)
                unread.add_unpaced(size)


class Unread:
    """The unread chunks of one listener. A *chunk* is the messages that one ``add`` counts.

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

    def add_unpaced(self, size: int) -> None:
        if self.add(1, size) and self._bytes >= 2 * self._context.options.send_hard_limit:
            self._end_listener("reads too slowly, and is ended: its queue takes twice send_hard_limit")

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
            self._end_listener("has stopped reading, and is ended: its queue takes send_hard_limit")

    def _end_listener(self, why: str) -> None:
        advice = "To choose what a full queue does, pass max_mailbox and when_full"
        log.warning("the %s %s. %s", self._process.label, why, advice)
        self._process.mailbox.clear()  # A suspended generator would keep it until its next read.
        self._chunks.clear()
        self._bytes = 0
        self._context.runtime.terminate(self._process, Atom("mailbox_full"))
        self._make_room()

    def _make_room(self) -> None:
        hooks, self.on_room = self.on_room, []
        for hook in hooks:
            hook()
