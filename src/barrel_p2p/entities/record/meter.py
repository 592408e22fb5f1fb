"""Decides whether a queue is overloaded for a caller. Starts, ``init`` and store requests each have such a queue.

A burst and an overload both make a queue long, but only an overload keeps it standing (CoDel: Nichols and Jacobson,
2012). Both times are measured in the caller's timeout, so a patient caller waits where a hasty caller is refused.
A queue that doesn't move is not overloaded. Its store is out of reach, and its callers get that reason instead.
"""

from __future__ import annotations

from math import inf
from typing import Final

BURST_SHARE: Final = 0.1  # Nobody is refused until the queue has stood for this share of the timeout.
STANDING_SHARE: Final = 0.5  # A queue that has stood for this share of the timeout is no burst.
SAMPLE_S: Final = 0.5  # The throughput is measured over this time.
FEW: Final = 64  # So many requests at once overload nothing, however slow it is.
PAUSE_S: Final = 2.0  # A queue has stopped if nothing has left it for so long.


class QueueMeter:
    """Measures how long a queue has stood, and how fast it moves.

    Args:
        in_burst, standing: By which share of its timeout the queue may delay a call.
    """

    __slots__ = ("_count", "_counted_since", "_moved_at", "_rate", "_shares", "_stands_since")

    def __init__(self, *, in_burst: float, standing: float) -> None:
        self._shares = in_burst, standing
        self._moved_at = -inf
        self._stands_since = self._counted_since = self._rate = 0.0
        self._count = 0

    def served(self, now: float, *, others_wait: bool) -> None:
        """A request has succeeded."""
        if not others_wait or now - self._moved_at > PAUSE_S:
            self._stands_since = self._counted_since = now
            self._count, self._rate = 0, 0.0
        elif now - self._counted_since >= SAMPLE_S:
            self._rate = self._count / (now - self._counted_since)
            self._counted_since, self._count = now, 0
        self._count += 1
        self._moved_at = now if others_wait else -inf

    def is_standing(self, now: float) -> bool:
        return self._rate > 0 and now - self._moved_at <= PAUSE_S

    def refuses(self, timeout: float, length: int, now: float) -> bool:
        """Whether to refuse a caller who would wait behind ``length`` requests."""
        stood = now - self._stands_since
        if not self.is_standing(now) or stood < timeout * BURST_SHARE:
            return False
        return length / self._rate > timeout * self._shares[stood >= timeout * STANDING_SHARE]


class WorkMeter:
    """Measures requests that are all under way at once, and may queue where the host can't see it.

    Slow work is no overload. Only the time beyond that of the quickest request counts as a delay, as in TCP Vegas.

    Attributes:
        mean_s: The moving average of the time that a request takes.
    """

    __slots__ = ("_queue", "_quickest_s", "mean_s")

    def __init__(self, *, in_burst: float) -> None:
        self._queue = QueueMeter(in_burst=in_burst, standing=0.5)
        self.mean_s = self._quickest_s = 0.0

    def served(self, seconds: float, others: int, now: float) -> None:
        """A request has succeeded, while so many others are under way."""
        self.mean_s += (seconds - self.mean_s) / 8
        if others <= FEW:
            self._quickest_s = seconds
        elif seconds < self.mean_s / 8:  # A quick read may have passed the writes.
            return
        self._quickest_s = min(self._quickest_s, seconds) if others else inf  # It may be slower after a pause.
        self._queue.served(now, others_wait=others > FEW)

    def delay_s(self, now: float) -> float:
        """For how long a request waits for others, if they form a queue that stands."""
        return max(0.0, self.mean_s - self._quickest_s) if self._queue.is_standing(now) else 0.0

    def refuses(self, timeout: float, under_way: int, now: float) -> bool:
        """If requests are served without a delay, then the others only wait for something that is out of reach."""
        return self.delay_s(now) > timeout * BURST_SHARE and self._queue.refuses(timeout, under_way, now)
