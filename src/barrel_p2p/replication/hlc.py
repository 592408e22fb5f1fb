"""The hybrid logical clock: stamps that follow the wall time, and still grow from cause to effect.

A stamp is the wall time in milliseconds, with a counter for what happens within one of them (Kulkarni, Demirbas et al.,
"Logical Physical Clocks", OPODIS 2014). Here a stamp is one integer, ``wall << 32 | logical``, so stamps are compared
as integers and an entry of a map needs one object less. The Erlang library calls this form packed. On the wire a stamp
is ``{timestamp, Wall, Logical}``.

Departures from the Erlang library, whose nodes accept our stamps:

- A stamp that is more than ``MAX_AHEAD_MS`` ahead of our wall clock doesn't move our clock. The Erlang library has no
  such limit, so that one wrong wall clock drags the clocks of the whole cluster along for good. Our write still
  replaces an entry with such a stamp, because it is stamped above the entry (``over``).
- A full counter carries over into the next millisecond instead of raising an exception.
"""

from __future__ import annotations

from typing import Final

from barrel_p2p._native import MAX_LOGICAL as MAX_LOGICAL
from barrel_p2p._native import MAX_WALL_MS as MAX_WALL_MS
from barrel_p2p._native import read_stamp
from barrel_p2p.term.types import Atom

CARRY_LOGICAL: Final = 2**20  # our own counter stays below; no node writes a thousandth of that in a millisecond
MAX_AHEAD_MS: Final = 60_000  # right clocks differ by seconds, wrong ones by hours
HOUR: Final = 3_600_000 << 32  # as a difference of stamps
DAY: Final = 24 * HOUR

TIMESTAMP: Final = Atom("timestamp")


def pack(wall_ms: int, logical: int = 0) -> int:
    """Make a stamp.

    >>> pack(1795337344000, 7)
    7710915177767501824007
    """
    return (wall_ms << 32) | logical


def wall_ms(stamp: int) -> int:
    """The Unix milliseconds of a stamp."""
    return stamp >> 32


def successor(stamp: int) -> int:
    """The smallest stamp above ``stamp`` that this node makes."""
    if stamp & 0xFFFFFFFF >= CARRY_LOGICAL:
        return ((stamp >> 32) + 1) << 32
    return stamp + 1


def to_term(stamp: int) -> tuple[Atom, int, int]:
    """``{timestamp, Wall, Logical}``."""
    return (TIMESTAMP, stamp >> 32, stamp & 0xFFFFFFFF)


#: The reverse of ``to_term``. It returns None for anything else, also if a number is out of range.
from_term: Final = read_stamp


class Clock:
    """The clock of one node::

    stamp = clock.now(wall_ms)
    clock.update(remote, wall_ms)
    """

    def __init__(self) -> None:
        self.last = 0  # the greatest stamp that was made or followed

    def now(self, wall: int) -> int:
        """Make a stamp above all earlier ones. ``wall`` (Unix milliseconds) may stand still or go back."""
        floor = (wall if wall < MAX_WALL_MS else MAX_WALL_MS) << 32
        self.last = floor if floor > self.last else successor(self.last)
        return self.last

    def over(self, stamp: int, wall: int) -> int:
        """Make a stamp for a write that replaces an entry of ``stamp``. It is greater, wherever the clock stands."""
        if stamp > self.last:
            self.update(stamp, wall)
        fresh = self.now(wall)
        return fresh if fresh > stamp else successor(stamp)

    def update(self, remote: int, wall: int) -> None:
        """Follow a stamp of another node, unless it is too far ahead."""
        if remote > self.last and remote >> 32 <= wall + MAX_AHEAD_MS:
            self.last = remote

    def restore(self, stamp: int) -> None:
        """Stamp above ``stamp``, which is one of our own from an earlier incarnation."""
        if stamp > self.last and stamp >> 32 <= MAX_WALL_MS:
            self.last = stamp


class WallClock(Clock):
    """The clock of a map whose keys expire, so that its stamps are read as times.

    It goes back when it is over ``MAX_AHEAD_MS`` ahead, as after a correction of the wall clock. A write still wins
    over the entry that it replaces.
    """

    def now(self, wall: int) -> int:
        if is_far_ahead(self.last, wall):
            self.last = 0
        return super().now(wall)


def is_far_ahead(stamp: int, wall: int) -> bool:
    return stamp >> 32 > wall + MAX_AHEAD_MS
