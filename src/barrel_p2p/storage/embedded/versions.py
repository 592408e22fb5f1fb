"""Versions of states, and whether one state descends from another.

A version is an epoch, the number of the write in that epoch, and a mark, each of eight bytes. The greater version wins.
Within one roster that is the later state. Between two rosters it is only the longer history, and the other history has
to be reported. So the mark names the roster, and a state has an *ancestry*: its last version under each earlier roster.

Releases without rosters have a hash of the writer as the mark. All such versions count as one lineage. Their
messages carry no ancestry, so a state that has passed through them has forgotten where it came from.
"""

from __future__ import annotations

from struct import pack, unpack_from
from typing import Final

from barrel_p2p.storage.embedded.roster.roster import ID_BITS

SIZE: Final = 24
NO_VERSION: Final = bytes(SIZE)
MAX_ANCESTRY: Final = 8 * SIZE  # an ancestor that is cut off is reported as another history, which is the safe side
_COUNTS: Final = 16  # bytes before the mark


def version(epoch: int, number: int, roster: int) -> bytes:
    return pack(">QQQ", epoch, number, roster)


def epoch_of(version: bytes) -> int:
    return min(int(unpack_from(">Q", version)[0]), 1 << 61)  # the rest is room for more epochs


def lineage(version: bytes) -> int:
    """The roster under which a version was written, or 0."""
    mark: int = unpack_from(">Q", version, _COUNTS)[0]
    return 0 if mark >> ID_BITS else mark


def is_ahead(version: bytes, other: bytes, ancestry: bytes) -> bool:
    """Whether ``version`` is of another history than ``other`` with its ancestry, and wins against it.

    With equal counts it may be the same write, from before its roster was replaced.
    """
    if version <= other or lineage(version) == lineage(other):
        return False
    return version[:_COUNTS] > other[:_COUNTS] or not descends(other, ancestry, version)


def extended(ancestry: bytes, parent: bytes) -> bytes:
    """The ancestry of a state that follows ``parent`` under another roster."""
    if parent == NO_VERSION:
        return ancestry
    return (ancestry + parent)[-MAX_ANCESTRY:]


def origin(version: bytes, ancestry: bytes) -> bytes:
    """The earliest version that a state remembers."""
    return ancestry[:SIZE] if len(ancestry) >= SIZE else version


def descends(version: bytes, ancestry: bytes, lower: bytes) -> bool:
    """Whether the state with ``version`` and ``ancestry`` continues the history of a lower version."""
    line = [version]
    for start in range(0, len(ancestry) - SIZE + 1, SIZE):
        line.append(ancestry[start : start + SIZE])
    return any(lineage(one) == lineage(lower) and one[:_COUNTS] >= lower[:_COUNTS] for one in line)
