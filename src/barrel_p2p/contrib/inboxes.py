"""The unread messages of channels. The thread of a node fills them, and readers on any event loop take them."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from math import inf
from typing import Final

STUCK_S: Final = 1.0  # The time without a read after which senders stop waiting for a reader.
BACKLOG: Final = 1000  # Room beyond the capacity, for what 20 senders have under way before they wait.


class Inboxes:
    """A bounded queue for each channel that has messages.

    Args:
        capacity_of: Returns how many messages a channel may hold.
        expiry: Seconds after which an unread message is dropped.
    """

    def __init__(self, capacity_of: Callable[[str], int], expiry: float) -> None:
        self._capacity_of = capacity_of
        self._expiry = expiry
        self._lock = threading.Lock()
        self._queues: dict[str, deque[tuple[float, bytes]]] = {}  # each message with the time of its expiry
        self._readers: dict[str, list[asyncio.Future[None]]] = {}
        self._read_at: dict[str, float] = {}  # when a reader last took a message, or was woken for one

    def put(self, channels: Iterable[str], message: bytes, *, can_retry: bool = False) -> int:
        """Append a message to each channel that has room. Return how many had none.

        A channel with a reader takes a backlog, unless the sender ``can_retry``.
        """
        now, full = time.monotonic(), 0
        entry = (now + self._expiry, message)
        woken: dict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = {}
        with self._lock:
            for channel in channels:
                queue = self._unexpired(channel, now)
                backlog = BACKLOG if channel in self._read_at and not can_retry else 0
                if len(queue) >= self._capacity_of(channel) + backlog:
                    full += 1
                    continue
                self._queues.setdefault(channel, queue).append(entry)
                for reader in self._readers.pop(channel, ()):
                    self._read_at[channel] = now
                    woken.setdefault(reader.get_loop(), []).append(reader)
        for loop, readers in woken.items():  # one system call for a whole group
            with contextlib.suppress(RuntimeError):  # that loop is closed
                loop.call_soon_threadsafe(_wake, readers)
        return full

    async def get(self, channel: str) -> bytes:
        """Wait for the oldest message. A reader that is cancelled takes none."""
        while True:
            with self._lock:
                if queue := self._unexpired(channel, now := time.monotonic()):
                    self._read_at[channel] = now
                    if len(queue) == 1:
                        del self._queues[channel]
                    return queue.popleft()[1]
                reader = asyncio.get_running_loop().create_future()
                self._readers.setdefault(channel, []).append(reader)
            try:
                await reader
            except asyncio.CancelledError:
                with self._lock:
                    if others := [other for other in self._readers.pop(channel, ()) if other is not reader]:
                        self._readers[channel] = others
                raise

    def take_all(self, channel: str) -> list[bytes]:
        with self._lock:
            queue = self._unexpired(channel, time.monotonic())
            self._queues.pop(channel, None)
        return [message for _, message in queue]

    def has_reader(self, channel: str) -> bool:
        return channel in self._readers

    def is_stuck(self, channel: str) -> bool:
        return time.monotonic() - self._read_at.get(channel, -inf) > STUCK_S

    def is_behind(self, channel: str) -> bool:
        """Whether a channel is full, and its reader is making room."""
        return len(self._queues.get(channel, ())) >= self._capacity_of(channel) and not self.is_stuck(channel)

    def channels(self) -> list[str]:
        """The channels that have messages."""
        return list(self._queues)

    def drop_expired(self) -> bool:
        """Return whether something is left that can expire."""
        with self._lock:
            now = time.monotonic()
            for channel in list(self._queues):
                self._unexpired(channel, now)
            self._read_at = {channel: at for channel, at in self._read_at.items() if now - at < self._expiry}
            return bool(self._queues or self._read_at)

    def clear(self) -> None:
        with self._lock:
            self._queues.clear()

    def _unexpired(self, channel: str, now: float) -> deque[tuple[float, bytes]]:
        queue = self._queues.get(channel)
        if queue is None:
            return deque()
        while queue and queue[0][0] <= now:
            queue.popleft()
        if not queue:
            del self._queues[channel]
        return queue


def _wake(readers: list[asyncio.Future[None]]) -> None:
    for reader in readers:
        if not reader.done():
            reader.set_result(None)
