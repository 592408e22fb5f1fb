"""A lease by majority: a node may act for as long as enough others have promised not to let anybody else do so.

The holder numbers its questions, and each promise names the question that it answers. The holder counts a promise from
its question, and the voter from its answer, so a slow network only shortens the lease. The holder also counts a little
less (``CLOCK_DRIFT_FACTOR``), because clocks don't run equally fast. No wall clock is involved.
"""

from __future__ import annotations

from math import inf
from typing import Final

from barrel_p2p.support.bounded import put_newest
from barrel_p2p.term.types import Atom

CLOCK_DRIFT_FACTOR: Final = 0.95  # allows clocks that differ by 5 %; quartz differs by 0.01 %
RENEWALS: Final = 5  # per lease, so that it survives the loss of four


class MajorityLease:
    """The promises that one holder has got. Times are monotonic seconds.

    >>> lease = MajorityLease(needed=1, lease_s=10)
    >>> lease.ask(1, now=100.0, remember=10)
    >>> lease.grant(Atom("bob@host"), 1)
    >>> lease.until
    109.5

    Args:
        needed: How many voters must have promised.
        lease_s: The longest promise that counts.

    Attributes:
        until: When the lease ends, or has ended. Minus infinity if too few voters have promised.
    """

    def __init__(self, needed: int, lease_s: float) -> None:
        self._needed = needed
        self._lease = lease_s
        self._questions: dict[int, float] = {}  # when they were asked, the latest last
        self._promises: dict[Atom, float] = {}  # when they end, until ``withdraw`` or ``clear``
        self.until = self._end()

    def ask(self, question: int, now: float, *, remember: int) -> None:
        """Record a question. Only answers to the latest ``remember`` questions count."""
        put_newest(self._questions, question, now, remember)

    def has_asked(self, question: int) -> bool:
        return question in self._questions

    def grant(self, voter: Atom, question: int, seconds: float = inf) -> None:
        """Count the promise of a voter. A late or repeated answer shortens nothing."""
        asked = self._questions.get(question)
        if asked is not None:
            end = asked + CLOCK_DRIFT_FACTOR * min(seconds, self._lease)
            if end > self._promises.get(voter, -inf):
                self._promises[voter] = end
                self.until = self._end()

    def withdraw(self, voter: Atom) -> None:
        """Stop counting the promise of a voter."""
        self._promises.pop(voter, None)
        self.until = self._end()

    def clear(self) -> None:
        """Give up the lease. Answers that are still on their way won't count."""
        self._questions.clear()
        self._promises.clear()
        self.until = self._end()

    def _end(self) -> float:
        if self._needed == 0:
            return inf
        return sorted(self._promises.values())[-self._needed] if len(self._promises) >= self._needed else -inf
