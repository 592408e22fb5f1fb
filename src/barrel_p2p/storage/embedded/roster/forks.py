"""Keeps a merge from bringing back a state whose tombstone one of the two rosters has collected.

A roster that replaces another one inherits its rows, and so does each host that was left behind. The *line* of a roster
is the roster itself and those that it has replaced, the newest first. Two lines part at their first common roster. Each
collection raises the floor, so the floors tell whether a side has collected since then.

A donor that has missed a collection sets its inherited rows aside. It still donates what its own rosters have written.

With ``on_partition="serve"``, the hosts that were left behind may go on under the common roster. Their new rows then
look like inherited ones, and must not be set aside. So the new roster *awaits* these hosts: it keeps the tombstones of
inherited rows until they are back. If they collect meanwhile, the new roster yields, and its hosts become the donors.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from barrel_p2p.storage.embedded.roster.roster import MAX_VOTERS, Number, Roster

MAX_FORKS: Final = 64  # A host of a roster that is forgotten donates all its rows, which loses no save.


class Fork(Struct, frozen=True, array_like=True):
    """A roster, as a line has last known it. The line has collected no row that the ``awaited`` hosts have."""

    id: Number
    floor: Number
    awaited: Annotated[tuple[Annotated[str, Meta(max_length=255)], ...], Meta(max_length=MAX_VOTERS)]


Line = Annotated[tuple[Fork, ...], Meta(max_length=MAX_FORKS)]


class Outdated(Struct, frozen=True):
    """The rows with an epoch below ``floor``, unless one of the rosters ``own`` has written them."""

    floor: int
    own: tuple[int, ...]


def line_of(roster: Roster, forks: Line, *, awaits: bool = True) -> Line:
    names = tuple(voter.name for voter in roster.present.members) if awaits else ()
    return (Fork(roster.id, roster.floor, names), *forks)[:MAX_FORKS]


def without_returned(forks: Line, roster: Roster) -> Line:
    back = {voter.name for voter in roster.present.members}
    remaining = []
    for fork in forks:
        awaited = tuple(name for name in fork.awaited if name not in back)
        remaining.append(replace(fork, awaited=awaited))
    return tuple(remaining)


def yields(ours: Line, theirs: Line) -> bool:
    """Whether the hosts that our line awaits have collected under the common roster."""
    if (parting := _parting(ours, theirs)) is None:
        return False
    own, other = parting
    return own is not ours[0] and bool(own.awaited) and other.floor > own.floor


def outdated_rows(name: str, ours: Line, theirs: Line) -> Outdated | None:
    """The rows that a host of our line must not donate to theirs. None: it has missed no collection."""
    if (parting := _parting(ours, theirs)) is None:
        return None
    own, other = parting
    floor = other.floor if other.awaited else theirs[0].floor
    if name in other.awaited or floor <= min(own.floor, other.floor):
        return None
    since_parting = ours[: ours.index(own)]
    return Outdated(floor, tuple(fork.id for fork in since_parting))


def _parting(ours: Line, theirs: Line) -> tuple[Fork, Fork] | None:
    """The first common roster, as each line knows it."""
    for own in ours:
        for other in theirs:
            if own.id == other.id:
                return own, other
    return None
