"""How often a node shuffles."""

from __future__ import annotations

from typing import Final

from barrel_p2p.options import MembershipOptions

MIN_SHUFFLE_PERIOD, MAX_SHUFFLE_PERIOD = 2.0, 30.0  # seconds; the Erlang library's values, like the next two
BUSY_CHURN: Final = 5  # more changes in a window halve the period
WILD_CHURN: Final = 10  # more changes in a window make it the shortest


class Pace:
    """Chooses the interval between two shuffles.

    Shuffles come faster while members come and go, as in the Erlang library.

    Changes are counted over windows of ``churn_window_ms``.
    """

    def __init__(self, options: MembershipOptions) -> None:
        self._base = options.shuffle_period_ms / 1000
        self._window = options.churn_window_ms / 1000
        self._window_start = float("-inf")
        self._changes = 0
        self.period = self._base

    def count(self, now: float) -> None:
        """Count a member that came or went."""
        self._restart_window(now)
        self._changes += 1

    def next_period(self, now: float) -> float:
        """Return the seconds until the next shuffle."""
        self._restart_window(now)
        if self._changes > WILD_CHURN:
            self.period = MIN_SHUFFLE_PERIOD
        elif self._changes > BUSY_CHURN:
            self.period = max(MIN_SHUFFLE_PERIOD, self._base / 2)
        else:
            self.period = min(max(self._base, MIN_SHUFFLE_PERIOD), MAX_SHUFFLE_PERIOD)
        return self.period

    def _restart_window(self, now: float) -> None:
        if now - self._window_start >= self._window:
            self._window_start = now
            self._changes = 0
