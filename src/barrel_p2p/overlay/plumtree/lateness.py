"""How long a broadcast usually takes to arrive after its first announcement."""

from __future__ import annotations

from typing import Final

DECAY: Final = 0.9  # A measurement leaves at least this share of the wait.


class Lateness:
    """Tells how long to wait for a payload that was announced before it is requested.

    The announcement comes over a short way, and the payload over the branches of the tree. Their difference depends on
    the network, on the size of the cluster and on its load. So it is measured, as TCP measures its round trips for
    retransmissions (RFC 6298): a smoothed average, plus four times the average deviation from it. The wait is three
    times as long, because a needless request replaces a branch of the tree, which makes the tree deeper.

    Unlike a round trip, the difference also depends on where a broadcast began. A few short ones say little about the
    next, and a payload that was requested too early is never measured. So the wait rises at once, but falls slowly.

    Args:
        least: The shortest wait, in seconds.
        most: The longest wait.
        first: The wait until something was measured.
    """

    def __init__(self, least: float, most: float, first: float) -> None:
        self._least = least
        self._most = most
        self._average: float | None = None
        self._deviation = 0.0
        self.wait = min(first, most)

    def measured(self, seconds: float) -> None:
        """Record how long after its announcement a payload arrived by itself."""
        if self._average is None:
            self._average, self._deviation = seconds, seconds / 2
        else:
            self._deviation += (abs(seconds - self._average) - self._deviation) / 4
            self._average += (seconds - self._average) / 8
        self.wait = min(max(3 * (self._average + 4 * self._deviation), DECAY * self.wait, self._least), self._most)
