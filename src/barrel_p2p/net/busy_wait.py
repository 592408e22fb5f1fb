"""Busy waiting: the event loop looks for the next messages for a moment before it sleeps.

The kernel has to wake and schedule a sleeping process, whose caches are cold by then. On two idle virtual cores that
takes most of a round trip (``docs/internals/data-plane.md``). After messages came, the loop therefore turns without
sleeping, as the schedulers of the BEAM do (``erl +sbwt``).

By default, busy waiting should cost no more CPU time than it saves.
``Patience`` counts the time that the loop has looked in vain, and the sleeps that it has saved. The loop looks on for
as long as answers take less time than a sleep costs. It soon stops with slow or far peers, with rare messages, on a
slow machine, and while other programs need the core.
"""

from __future__ import annotations

import asyncio
import os
from time import perf_counter  # the time of uvloop has milliseconds
from typing import Final

MOST_REST: Final = 256  # so that fewer than one arrival in a hundred causes a wait, and p99 doesn't suffer


class Patience:
    """Decides whether to look for more messages. Times are monotonic seconds.

    A wait begins with a credit. Looking takes from the credit, and messages that come add what a sleep costs. The wait
    ends when the credit is used up. If the wait has cost more than it saved, the next arrival causes no wait, then the
    next two, then four, up to ``MOST_REST``.

    Args:
        credit: Seconds to look before the first messages come. A wait never has more. A sleep is taken to cost
            half of it. The default fits a virtual machine, where code that takes 17 us took 35 us after a sleep.

    Attributes:
        waits: Whether to look for more messages.
        rest: The number of arrivals that will cause no wait.
    """

    __slots__ = ("_credit", "_gain", "_left", "_penalty", "_since", "rest", "waits")

    def __init__(self, credit: float) -> None:
        self.waits = False
        self.rest = 0
        self._credit = credit
        self._left = 0.0
        self._gain = 0.0  # of this wait
        self._penalty = 0
        self._since: float | None = None  # None while messages are handled

    def messages_came(self, now: float) -> None:
        if self.waits:
            if self._since is not None:
                self._pay(now - self._since - self._credit / 2)
        elif self.rest:
            self.rest -= 1
        elif self._credit:
            self.waits, self._left, self._gain = True, self._credit, 0.0
        self._since = None

    def nothing_came(self, now: float) -> None:
        if self._since is None:
            self._since = now
        elif now - self._since >= self._left:
            self._pay(now - self._since)

    def _pay(self, cost: float) -> None:
        self._gain -= cost
        self._left = min(self._credit, self._left - cost)
        if self._left <= 0:
            self.waits = False
            self._penalty = 0 if self._gain > 0 else min(MOST_REST, self._penalty * 2 or 1)
            self.rest = self._penalty


class BusyWait:
    """The busy waiting of one transport.

    Args:
        loop: The event loop that must not sleep.
        microseconds: The credit of a wait; 0 turns waiting off. A single core turns it off too, since the peer needs
            that core.
    """

    __slots__ = ("_loop", "_next", "_patience")

    def __init__(self, loop: asyncio.AbstractEventLoop, microseconds: int) -> None:
        self._loop = loop
        self._patience = Patience(microseconds / 1e6 if _cores() > 1 else 0.0)
        self._next: asyncio.Handle | None = None

    def messages_came(self) -> None:
        """Look for the next messages after what is scheduled now, such as the processes that these ones woke."""
        self._patience.messages_came(perf_counter())
        if self._next is not None:
            self._next.cancel()
        elif not self._patience.waits:
            return
        self._turn()

    def _look(self) -> None:
        self._patience.nothing_came(perf_counter())
        self._turn()

    def _turn(self) -> None:
        """Make the loop turn again during a wait: each turn looks at the sockets."""
        self._next = self._loop.call_soon(self._look) if self._patience.waits else None


def _cores() -> int:
    return len(os.sched_getaffinity(0))
