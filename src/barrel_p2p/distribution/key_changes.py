"""Limits the rate at which a node follows the key changes of one peer, because each costs a write to the disk.

A peer announces a change with a *chain*: its last ``MAX_LINKS`` changes, in each of which the old key signs the new
one. A chain beyond the rate waits. A later chain replaces the last waiting one, if it reaches back to the key from
which that one will be followed. Otherwise both are needed, and the later one waits behind it.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import Final

from msgspec import Struct

from barrel_p2p.auth.endorsement import Chain

MAX_BURST: Final = 16  # changes that are followed at once
INTERVAL_S: Final = 1.0  # between two further ones; a node changes its key once a day at most
MAX_WAITING: Final = 16  # chains, which have 256 changes and take 50 kB


class _Waiting(Struct, frozen=True):
    start: bytes | None  # the key that is pinned when the turn of the chain comes
    chain: Chain


class KeyChanges:
    """The budget of one channel, and the chains that wait for it. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._full_at = -inf  # when the budget is whole again
        self._waiting: deque[_Waiting] = deque()

    @property
    def next_turn(self) -> float:
        """When the budget allows a change."""
        return self._full_at - (MAX_BURST - 1) * INTERVAL_S

    @property
    def is_waiting(self) -> bool:
        return bool(self._waiting)

    def spend(self, now: float) -> None:
        """Count a change that is followed now."""
        self._full_at = max(self._full_at, now) + INTERVAL_S

    def defer(self, chain: Chain, pinned: bytes | None) -> bool:
        """Let a chain with at least one link wait. Return False if there is no room for it."""
        if not self._waiting:
            self._waiting.append(_Waiting(pinned, chain))
        elif any(link.old == self._waiting[-1].start for link in chain):
            self._waiting[-1] = _Waiting(self._waiting[-1].start, chain)
        elif len(self._waiting) < MAX_WAITING:
            self._waiting.append(_Waiting(self._waiting[-1].chain[-1].new, chain))
        else:
            return False
        return True

    def take(self) -> Chain:
        """Remove and return the first chain that waits."""
        return self._waiting.popleft().chain

    def give_up(self) -> None:
        """Drop the chains that wait. They build on one that didn't count."""
        self._waiting.clear()
