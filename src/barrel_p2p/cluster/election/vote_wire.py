"""The messages between candidates and voters. Each travels as a tuple of its tag and its fields::

    {ask, Name, Pid, Number, LeaseMs, Fence}
    {vote, Name, Pid, Number, LeaseMs, Former}
    {busy, Name, Pid, Number, LeftMs}
    {free, Name, Pid, Number}

A node numbers its questions, and an answer repeats the number.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct
from msgspec.structs import astuple

from barrel_p2p.cluster.election.candidates import is_name
from barrel_p2p.term.types import Atom, Pid


class Ask(Struct, frozen=True):
    """Vote for me, and remember my fencing token."""

    name: object
    candidate: Pid
    number: int
    lease_ms: int
    fence: int


class Vote(Struct, frozen=True):
    """You have my vote. ``former`` is the greatest token of former candidates."""

    name: object
    candidate: Pid
    number: int
    lease_ms: int
    former: int


class Busy(Struct, frozen=True):
    """My vote belongs to another candidate for another ``left_ms``."""

    name: object
    candidate: Pid
    number: int
    left_ms: int


class Free(Struct, frozen=True):
    """I don't lead, so take back your votes for my questions up to ``number``."""

    name: object
    candidate: Pid
    number: int


Message = Ask | Vote | Busy | Free

_TYPES: Final[dict[Atom, type[Message]]] = {
    Atom("ask"): Ask,
    Atom("vote"): Vote,
    Atom("busy"): Busy,
    Atom("free"): Free,
}
_TAGS: Final = {kind: tag for tag, kind in _TYPES.items()}


def encode(message: Message) -> tuple[object, ...]:
    return (_TAGS[type(message)], *astuple(message))


def decode(term: object) -> Message | None:
    """Return None for a malformed term."""
    match term:
        case tuple((Atom() as tag, name, Pid() as candidate, *numbers)) if tag in _TYPES:
            kind = _TYPES[tag]
            is_complete = len(term) == 1 + len(kind.__struct_fields__)
            if is_complete and all(map(_is_natural, numbers)) and is_name(name):
                return kind(name, candidate, *numbers)
    return None


def _is_natural(number: object) -> bool:
    return isinstance(number, int) and number >= 0
