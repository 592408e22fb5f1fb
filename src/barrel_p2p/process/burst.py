"""Tracks the messages that a full mailbox has accepted beyond its bound.

A sender can fill a mailbox before the receiving process has had a chance to run. Such a *burst* is let in, and its
messages can be removed again if the process doesn't take them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

OnDrop = Callable[[], None]


class Burst:
    """Remembers these messages, so that they can be taken out of the mailbox again."""

    def __init__(self) -> None:
        self._messages: deque[tuple[Any, int, OnDrop | None]] = deque()
        self.bytes = 0

    def add(self, message: Any, size: int, on_drop: OnDrop | None) -> None:
        self._messages.append((message, size, on_drop))
        self.bytes += size

    def keep_newest(self, count: int) -> None:
        """Forget the older messages. The process has taken them, or they are within the bound now."""
        while len(self._messages) > max(count, 0):
            self.bytes -= self._messages.popleft()[1]

    def remove_from(self, mailbox: deque[Any], limit: int) -> list[tuple[Any, OnDrop | None]]:
        """Take out those past the first ``limit`` of the mailbox, and return them in order. Signals stay."""
        removed, others = [], []
        while self._messages and len(mailbox) > limit:
            message = mailbox.pop()
            if message is self._messages[-1][0]:
                removed.append((message, self._messages.pop()[2]))
            else:
                others.append(message)
        mailbox.extend(reversed(others))
        return removed[::-1]
