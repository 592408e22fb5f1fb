"""Busy waiting: the event loop looks for the next messages for a moment before it sleeps.

The kernel has to wake and schedule a sleeping process, whose caches are cold by then. On two idle virtual cores that
takes most of a round trip. After messages came, the loop therefore turns without sleeping, as the schedulers of the
BEAM do (``erl +sbwt``). Polling the socket alone would be faster, but all other work of the loop would wait.

A near peer takes about as long for a message as this node does, on a slow machine as on a fast one. So ``SpinBudget``
compares the time that the loop has polled in vain with the time that it has worked. The loop soon stops polling with
slow or far peers, with rare messages, and while other programs need the core.
"""

from __future__ import annotations

import asyncio
from time import perf_counter, thread_time  # the time of uvloop has milliseconds
from typing import Final

from barrel_p2p.support.platform.machine import HAS_PRECISE_THREAD_TIME, cores

POLL_PER_WORK: Final = 2.0  # a peer that has just slept takes up to twice as long as this node
MOST_REST: Final = 256  # so that fewer than one arrival in a hundred causes a wait, and p99 doesn't suffer


class SpinBudget:
    """Decides whether to look for more messages. Times are monotonic seconds.

    A wait begins with a credit. Polling takes from the credit, and the work on messages adds to it. The wait ends when
    the credit is used up. If the wait has cost more than it earned, the next arrival causes no wait, then the next two,
    then four, up to ``MOST_REST``.

    Args:
        credit: Seconds to poll before the first messages come. A wait never has more.

    Attributes:
        waits: Whether to look for more messages.
        rest: The number of arrivals that will cause no wait.
    """

    __slots__ = ("_credit", "_gain", "_last", "_left", "_off_core", "_penalty", "rest", "waits")

    def __init__(self, credit: float) -> None:
        self.waits = False
        self.rest = 0
        self._credit = credit
        self._left = 0.0
        self._gain = 0.0  # of this wait
        self._penalty = 0
        self._last = 0.0  # when the loop polled, or had handled messages
        self._off_core = 0.0  # the time in which the thread did not run, up to the last messages

    def messages_came(self, now: float, cpu: float) -> None:
        """Messages have come and were handled. ``cpu`` is the CPU time of the thread. A rest ignores it."""
        if self.waits:
            work = now - self._last
            earned = work * POLL_PER_WORK
            shares_core = now - cpu - self._off_core > work / 4
            # A sleep costs little beside lengthy work.
            self._pay(self._left if shares_core or earned > self._credit else -earned)
        elif self.rest:
            self.rest -= 1
        else:
            self.waits, self._left, self._gain = True, self._credit, 0.0
        self._last, self._off_core = now, now - cpu

    def nothing_came(self, now: float) -> None:
        if self.waits:
            self._pay(now - self._last)
        self._last = now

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

    Attributes:
        has_sent: The transport has sent messages since the last ones came. A node that only receives awaits no answer.
    """

    __slots__ = ("_budget", "_is_on", "_is_polling", "_loop", "has_sent")

    def __init__(self, loop: asyncio.AbstractEventLoop, microseconds: int) -> None:
        self.has_sent = False
        self._loop = loop
        self._budget = SpinBudget(microseconds / 1e6)
        self._is_on = microseconds > 0 and cores() > 1 and HAS_PRECISE_THREAD_TIME
        self._is_polling = False

    def messages_came(self) -> None:
        """Look for the next messages."""
        if not (self._is_on and self.has_sent):
            return
        self.has_sent = False
        budget = self._budget
        budget.messages_came(perf_counter(), 0.0 if budget.rest else thread_time())
        if budget.waits and not self._is_polling:
            self._is_polling = True
            self._loop.call_soon(self._poll)

    def _poll(self) -> None:
        """Make the loop turn again during a wait: each turn polls the sockets."""
        self._budget.nothing_came(perf_counter())
        self._is_polling = self._budget.waits
        if self._is_polling:
            self._loop.call_soon(self._poll)
