"""Keeps a node from sending an overloaded host or entity more than it takes.

A refusal by the host costs both nodes a good part of an answer, and comes late if either is behind. So a node that was
refused bounds its open requests, and refuses further calls itself, as gRPC's adaptive throttling does. Each answer
widens the window a little, until the host refuses again. Only the host can tell a queue from slow work, so the bound
ends unless the host renews it.
"""

from __future__ import annotations

from math import inf
from typing import Final

from msgspec import Struct

from barrel_p2p.entities.record.meter import PAUSE_S

GROWTH: Final = 0.25  # for each answer, so the host refuses at most one request of five
LIFE_SHARE: Final = 0.7  # A bound lasts for this share of the timeout. A window grows back to its limit sooner.
PATIENCE: Final = 1.5  # A call with so many times the timeout of the refused ones is left to the host.


class Window(Struct, gc=False):
    """The open requests of a node to one target. Its owner counts them in ``open``."""

    least: int
    open: int = 0
    answers: int = 0  # Its owner may reset this, to measure their rate.
    earlier_answers: int = 0
    size: float = inf
    since: float = inf  # The bound has begun then.
    timeout: float = 0.0  # The longest timeout that was refused.
    until: float = -inf
    busy_at: float = -inf  # An answer came then, while the window was at least half full.
    shrinks_until: float = -inf  # Until then, answers narrow the window.

    def is_bounded(self, now: float) -> bool:
        """A bound also ends if the load has fallen, or if the target is silent. Its callers then need the reason."""
        if now >= self.until or now - self.busy_at >= PAUSE_S:
            self.size = inf
        return self.size < inf

    def applies_to(self, timeout: float, now: float) -> bool:
        return timeout < self.timeout * PATIENCE and self.is_bounded(now)

    def is_full(self, timeout: float, now: float) -> bool:
        """Whether to refuse a call that needs a further request."""
        return self.open + 1 > self.size and self.applies_to(timeout, now)

    def bound(self, size: float, timeout: float, now: float, *, shrinks_s: float = 0.0) -> None:
        """Allow at most ``size`` open requests. A much shorter timeout says nothing about those that are bounded."""
        if not self.is_bounded(now):
            self.since, self.timeout = now, 0.0
        elif timeout * PATIENCE < self.timeout:
            return
        self.size, self.timeout = max(self.least, min(self.size, size)), max(self.timeout, timeout)
        self.busy_at = now
        self.until, self.shrinks_until = now + self.timeout * LIFE_SHARE, now + shrinks_s

    def answered(self, now: float) -> None:
        """A request that still counts as open has succeeded."""
        self.answers += 1
        if 2 * self.open >= self.size and self.is_bounded(now):
            self.busy_at = now
            self.size = max(self.least, self.size + (-GROWTH if now < self.shrinks_until else GROWTH))
