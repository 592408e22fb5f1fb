"""The times in which a copy on disk was closed. They don't age its tombstones.

A tombstone waits for the nodes that have missed its removal. Those can't fetch it while its own node is down.
"""

from __future__ import annotations

from typing import Any, Final

MAX_PERIODS: Final = 32  # Beyond that, the oldest two count as one, which can only keep tombstones for longer.


class Downtime:
    """The periods in which a copy was closed.

    A period ends when ``forget_before`` has passed it.

    Attributes:
        periods: The end and the length of each period, in Unix milliseconds. The oldest comes first.
    """

    def __init__(self) -> None:
        self.periods: list[tuple[int, int]] = []

    def resume(self, stored: Any, closed_ms: int, wall_ms: int) -> None:
        """Take the ``periods`` of a file, which may be any term, and add the one that ends now."""
        known = stored if type(stored) is list else []
        periods = [each for each in known if _is_period(each) and each[0] <= wall_ms]
        if closed_ms < wall_ms:
            periods.append((wall_ms, wall_ms - closed_ms))
        while len(periods) > MAX_PERIODS:
            (_, first), (end, second) = periods[:2]
            periods[:2] = [(end, first + second)]
        self.periods = periods

    def uptime_ago(self, wall_ms: int, uptime_ms: int) -> int:
        """The wall time since which the copy has been open for ``uptime_ms``."""
        since = wall_ms - uptime_ms
        for end, length in reversed(self.periods):
            if since < end <= wall_ms:  # A later end is from a clock that was wrong.
                since -= length
        return max(since, 0)

    def forget_before(self, wall_ms: int) -> None:
        while self.periods and self.periods[0][0] <= wall_ms:
            del self.periods[0]


def _is_period(term: Any) -> bool:
    return type(term) is tuple and len(term) == 2 and all(type(part) is int and part >= 0 for part in term)
