"""The messages between candidates and voters. Each travels as a tuple of its tag and its fields::

    {ask, Name, Pid, Number, LeaseMs, Fence}
    {vote, Name, Pid, Number, LeaseMs, Former}
    {busy, Name, Pid, Number, LeftMs}
    {free, Name, Pid, Number}
    {renew, Creation, Number, LeaseMs, Fences}
    {renewed, Creation, Number, LeaseMs, Fences, Unknown}

A node numbers its questions, and an answer repeats the number. ``renew`` names each leader by its token, because one
creation of a node never uses a token twice.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct
from msgspec.structs import astuple

from barrel_p2p.cluster.election.candidates import is_name
from barrel_p2p.term.types import Atom, Pid

MAX_RENEWED: Final = 1000  # The leaders in one renewal. It then takes 13 kB, and a few milliseconds.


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


class Renew(Struct, frozen=True):
    """Extend the votes that you gave for these tokens. For each, this is short for an ``Ask`` of its leader."""

    creation: int
    number: int
    lease_ms: int
    fences: list[int]


class Renewed(Struct, frozen=True):
    """The leaders with these ``fences`` have my vote. For those with the ``unknown`` tokens, I need an ``Ask``."""

    creation: int
    number: int
    lease_ms: int
    fences: list[int]
    unknown: list[int]


Message = Ask | Vote | Busy | Free | Renew | Renewed

_TYPES: Final[dict[Atom, type[Message]]] = {
    Atom("ask"): Ask,
    Atom("vote"): Vote,
    Atom("busy"): Busy,
    Atom("free"): Free,
    Atom("renew"): Renew,
    Atom("renewed"): Renewed,
}
_TAGS: Final = {kind: tag for tag, kind in _TYPES.items()}


def encode(message: Message) -> tuple[object, ...]:
    return (_TAGS[type(message)], *astuple(message))


def decode(term: object) -> Message | None:
    """Return None for a malformed term."""
    match term:
        case tuple((Atom() as tag, *fields)) if tag in _TYPES:
            kind = _TYPES[tag]
            if len(fields) == len(kind.__struct_fields__) and _are_valid(kind, fields):
                return kind(*fields)
    return None


def _are_valid(kind: type[Message], fields: list[Any]) -> bool:
    if kind in (Renew, Renewed):
        return all(map(_is_natural, fields[:3])) and all(map(_are_tokens, fields[3:]))
    name, candidate, *numbers = fields
    return isinstance(candidate, Pid) and all(map(_is_natural, numbers)) and is_name(name)


def _are_tokens(tokens: object) -> bool:
    return isinstance(tokens, list) and len(tokens) <= MAX_RENEWED and set(map(type, tokens)) <= {int}


def _is_natural(number: object) -> bool:
    return isinstance(number, int) and number >= 0
