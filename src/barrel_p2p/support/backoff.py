"""Exponential backoff."""

from __future__ import annotations

from msgspec import Struct


class Backoff(Struct, frozen=True):
    """Delays that double from ``first`` up to ``longest``, in seconds.

    It has no state, so one constant serves any number of peers or keys. Callers that may collide add their own jitter.
    """

    first: float
    longest: float

    def after(self, previous: float) -> float:
        """Return the delay that follows ``previous``. The first delay follows 0."""
        return min(max(2 * previous, self.first), self.longest)

    def nth(self, n: int) -> float:
        """Return the delay after ``n`` doublings."""
        return min(self.first * 2.0 ** min(max(n, 0), 64), self.longest)  # a large power would overflow
