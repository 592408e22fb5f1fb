"""Prints what the codec and the annotations make of random values, and of damaged structs: ``same_terms.py FROM TO``.

With the same ``PYTHONHASHSEED``, two versions of the library must print the same.
"""

import dataclasses
import enum
import logging
import sys
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from random import Random
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic

from barrel_p2p import Atom, sendable
from barrel_p2p.process.isolation import Isolation
from barrel_p2p.term.annotations import converter_for
from barrel_p2p.term.codec import Codec

T = TypeVar("T")
Status = enum.StrEnum("Status", "OPEN PAID")
Level = enum.IntEnum("Level", {"LOW": 1, "HIGH": 300})
Colour = enum.Enum("Colour", {"RED": 1, "GREY": 2, "GRAY": 2})
Access = enum.IntFlag("Access", "READ WRITE")


class Pair(NamedTuple):
    status: Status
    content: Any


@sendable("Point")
class Point(NamedTuple):
    content: Any


class Entry(TypedDict, total=False):
    levels: list[Level]
    content: Any


# Only today's decoder makes a member for a field that is annotated with just an enum. So these fields are unions.
@dataclass
class Event:
    status: Status | float
    text: str
    content: Any = None


@dataclass
class Alarm(Event):
    level: Level | str | None = None


@dataclass(frozen=True, slots=True)
class Frozen:
    level: Level | str
    content: Any


@dataclass(kw_only=True)
class Keywords:
    content: Any
    count: int = field(init=False, default=3)


@dataclass
class Box(Generic[T]):
    content: T


@sendable("Checked")
@dataclass
class Checked:
    text: str
    content: Any

    def __post_init__(self):
        assert isinstance(self.text, str)


@sendable("Slotted")
class Slotted:
    __slots__ = ("content",)

    def __init__(self, content):
        self.content = content


class Packed(msgspec.Struct):
    status: Status
    content: Any
    optional: Any = msgspec.UNSET
    text: str = ""


class Part(pydantic.BaseModel):
    level: Level
    vector: list[float] = []


@sendable("Model")
class Model(pydantic.BaseModel):
    content: Any
    part: Part | None = None


ZONES = [None, UTC, UTC, ZoneInfo("Europe/Berlin"), ZoneInfo("UTC"), timezone(timedelta(hours=2))]
DECIMALS = ["0", "-0", "0.00", "-0.010", "19.99", "NaN", "-Inf", "1E+3", "1.5E-9", "1E-128", "9" * 28, "9" * 39]
ODD_PARTS = [True, None, 0, 1, -1, 6, 3600, 2**70, 1.0, (0, 6), (5, 3), [0, 0], "UTC", "+" + "a" * 31, "0x" + "a" * 30]


def random_leaf(rng):
    """An annotation, and a function that makes values for it."""
    pick = rng.choice

    def moment():
        month = pick([1, 7, 10])  # Berlin's clocks show this time twice in October 2026
        return datetime(pick([1, 2026]), month, 25, 2, 30, 1, pick([0, 7]), pick(ZONES), fold=pick([0, 1]))

    members = pick([Status, Level, Colour, Access])
    return pick(
        [
            (datetime, moment),
            (date, lambda: moment().date()),
            (Decimal, lambda: Decimal(pick(DECIMALS))),
            (UUID, lambda: UUID(int=rng.getrandbits(pick([3, 128])))),
            (str, lambda: pick(["", "a", "é" * 30])),
            (bytes, lambda: b"a"),
            (float, lambda: pick([0.5] * 30 + [float("inf")])),
            (members, lambda: pick(list(members))),
            (list[members], lambda: [pick(list(members))]),
            (set[members], lambda: pick([set, frozenset])(members)),
            (dict[members, members], lambda: {member: member for member in members}),
        ]
    )


def random_type(rng, depth):
    if depth == 0:
        return random_leaf(rng)
    pick = rng.choice
    kind, make = random_type(rng, depth - 1)
    other_kind, make_other = random_type(rng, rng.randrange(depth))
    return pick(
        [
            (list[kind], lambda: [make(), make()]),
            (Sequence[kind], lambda: [make()] * 2),
            (tuple[kind, ...], lambda: (make(), make())),
            (tuple[kind, other_kind], lambda: (make(), make_other())),
            (dict[str, kind], lambda: defaultdict(list, a=make())),
            (dict[UUID, kind], lambda: {UUID(int=1): make(), UUID(int=2): make()}),
            (kind | None, lambda: pick([make(), None])),
            (kind | other_kind, lambda: pick([make, make_other])()),
            (Pair, lambda: Pair(Status.OPEN, make())),
            (Point, lambda: Point(make())),
            (Entry, lambda: pick([{"content": make()}, {"levels": [Level.HIGH]}])),
            (pick([Event, Event | Alarm]), lambda: Alarm(Status.PAID, pick(["", "text"]), make(), Level.LOW)),
            (Event | Frozen, lambda: pick([Event(Status.OPEN, "text", make()), Frozen(Level.LOW, make())])),
            (Keywords, lambda: Keywords(content=make())),
            (Box[kind], lambda: Box(make())),
            (Checked, lambda: Checked("text", make())),
            (Slotted, lambda: Slotted(make())),
            (Packed, lambda: Packed(Status.OPEN, make(), pick([Level.LOW, Level.LOW, msgspec.UNSET]))),
            (Model, lambda: pick([Model(content=make()), Model(content=1, part=Part(level=1, vector=[1]))])),
        ]
    )


def damaged(rng, term):
    """``term`` has the key ``__hidden__`` in the place of ``__struct__``."""
    if type(term) in (list, tuple):
        return type(term)(damaged(rng, item) for item in term)
    if type(term) is not dict:
        texts = [str(term), str(term).encode(), Atom(str(term)[:99])]
        return rng.choice(ODD_PARTS + texts * 2) if rng.random() < 0.03 else term
    pairs = [(Atom("__struct__") if key == "__hidden__" else key, damaged(rng, part)) for key, part in term.items()]
    match rng.randrange(40):
        case 0:
            rng.shuffle(pairs)
        case 1:
            pairs[1:] = reversed(pairs[1:])
        case 2:
            pairs.append((Atom("more"), 1))
        case 3:
            pairs[1:] = [(str(key), part) for key, part in pairs[1:]]
        case 4:
            del pairs[:1]
        case 5:
            del pairs[-1:]
    return dict(pairs)


def described(value, numbers):
    """The classes and values of all parts, and which containers are the same object."""
    if isinstance(value, dict):
        parts = [*value, *value.values()]
    elif isinstance(value, (list, tuple)):
        parts = value
    elif dataclasses.is_dataclass(value):
        parts = [getattr(value, each.name) for each in dataclasses.fields(value)]
    elif isinstance(value, Slotted):
        parts = [getattr(value, "content", "absent")]
    elif isinstance(value, msgspec.Struct):
        parts = msgspec.structs.astuple(value)
    elif isinstance(value, pydantic.BaseModel):
        parts = [*vars(value).values(), *sorted(value.model_fields_set)]
    else:
        return f"{type(value).__name__}:{value!r}"
    number = numbers.setdefault(id(value), len(numbers))
    return f"{type(value).__name__}#{number}({', '.join(described(part, numbers) for part in parts)})"


def run(seed):
    def show(function, argument):
        try:
            result = function(argument)
        except Exception as error:
            print(seed, function.__name__, ascii(error))
            return None
        print(seed, function.__name__, ascii(described(result, {})))
        return result

    rng = Random(seed)
    codec = Codec(exact_empty_str=seed % 3 > 0)
    kind, make = random_type(rng, seed % 4)
    values = [make() for _ in range(3)]
    convert = converter_for(list[kind]) or list
    show(convert, values)
    show(Isolation(codec, None).copy, values)
    show(codec.weigh, values)
    if (data := show(codec.encode, values)) is None:
        return
    show(codec.decode_stored, show(codec.encode_stored, values))
    term = codec.decode(data.replace(b"__struct__", b"__hidden__"))
    for each in (data, show(codec.encode, damaged(rng, term)), show(codec.encode, damaged(rng, term))):
        show(codec.encode, show(convert, show(codec.decode, each)))
        show(codec.encode_stored, show(codec.decode_stored, each))


if __name__ == "__main__":
    logging.disable()
    for seed in range(int(sys.argv[1]), int(sys.argv[2])):
        run(seed)
