"""Lets the messages of several turns of the event loop share packets, as ``TCP_CORK`` does.

A transport flushes once in each turn. A server begins one concurrent call in each turn, so that whatever a call starts,
wakes or cancels runs before the next one. Without the cork, each reply would therefore take a packet of its own.

Only QUIC obeys the cork. If a later call blocks the event loop, its watcher thread sends what was held. TCP has no such
thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from barrel_p2p.support.clock import precise_clock

MAX_HOLD_S: Final = 0.005  # The plain handlers of a pool share a turn for as long.


class Cork:
    """The cork of one node. It needs no release, so a server that ends or is suspended holds nothing back.

    Attributes:
        holds: Counts the calls of ``hold``. While it is 0, a transport can skip ``flush_soon``.
    """

    __slots__ = ("_loop", "_now", "_waiting", "holds")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.holds = 0
        self._loop: Final = loop
        self._now: Final = precise_clock(loop)
        self._waiting: Final[set[Callable[[], None]]] = set()

    def hold(self) -> None:
        """Postpone the flushes that are due by one turn, because more messages will follow."""
        self.holds += 1

    def flush_soon(self, flush: Callable[[], None]) -> None:
        """Flush after the first turn without a ``hold``, or after ``MAX_HOLD_S``."""
        if flush in self._waiting:  # Each further wait would cost a callback in every turn.
            return
        self._waiting.add(flush)
        self._loop.call_soon(self._flush_if_due, flush, self.holds, self._now() + MAX_HOLD_S)

    def _flush_if_due(self, flush: Callable[[], None], earlier_holds: int, deadline: float) -> None:
        if self.holds <= earlier_holds:
            self.holds = 0
        elif self._now() < deadline:
            self._loop.call_soon(self._flush_if_due, flush, self.holds, deadline)
            return
        self._waiting.remove(flush)
        flush()
