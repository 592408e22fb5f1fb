"""The bytes of keys and digests never change, because files, databases and other nodes have them.

If a vector differs, such keys lose their state in an upgrade. So restore the bytes, or migrate the stored data.
To add the vectors of new values, run this file with ``PYTHONPATH=tests`` and the Python of the last release.
"""

from __future__ import annotations

import enum
import json
from collections import Counter, OrderedDict, defaultdict
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import numpy
import pydantic
import pytest

from barrel_p2p import Atom, BitString, Export, ImproperList, Pid, Reference, sendable
from barrel_p2p.entities.atomic import wire
from barrel_p2p.entities.keys import Key
from barrel_p2p.global_names.members import table
from barrel_p2p.term.codec import encode
from barrel_p2p.term.keys import key_bytes, key_hash, term_key
from barrel_p2p.term.maps import TermMap
from barrel_p2p.term.types import Fun, NativeRecord, Port
from harness.term.unregistered import Colour, Line, Order

FILE = Path(__file__).parents[2] / "vectors" / "keys.json"
NODE = Atom("shop@host")
PID = Pid(NODE, 85, 1, 7)


class Point(NamedTuple):
    x: int
    y: int


@sendable("Vectors.Parcel")
@dataclass(frozen=True)
class Parcel:
    grams: int


@sendable("Vectors.Label")
class Label(msgspec.Struct, frozen=True):
    text: str


@sendable("Vectors.Size")
class Size(NamedTuple):
    width: int


@sendable("Vectors.Customer")
class Customer(pydantic.BaseModel):
    name: str
    tier: int = 0


@sendable("Vectors.Shelf")
class Shelf:
    def __init__(self, number):
        self.number = number


Level = enum.IntEnum("Level", ["LOW"])
Status = enum.StrEnum("Status", ["OPEN"])
Right = enum.IntFlag("Right", ["READ", "WRITE"])
Shape = sendable("Vectors.Shape")(enum.Enum("Shape", ["ROUND"]))
Rank = sendable("Vectors.Rank")(enum.IntEnum("Rank", ["FIRST"]))
Phase = sendable("Vectors.Phase")(enum.StrEnum("Phase", ["DONE"]))

VALUES = {
    "bool": True,
    "None": None,
    "int of one byte": 255,
    "int": 256,
    "negative int": -1,
    "large int": 2**31,
    "large negative int": -(2**70),
    "float": 1.0,
    "negative zero": -0.0,
    "str": "Tee 茶",
    "empty str": "",
    "bytes": b"\x00\xff",
    "bytearray": bytearray(b"ab"),
    "memoryview": memoryview(b"ab"),
    "Atom": Atom("größe"),
    "tuple": (1, "a"),
    "empty tuple": (),
    "list": [256, "a"],
    "empty list": [],
    "dict": {"b": 1, Atom("a"): 2, 3: None},
    "empty dict": {},
    "dict of more than 32 keys": dict.fromkeys(range(33, 0, -1), 0),
    "OrderedDict": OrderedDict(b=1, a=2),
    "defaultdict": defaultdict(int, a=1),
    "Counter": Counter("aab"),
    "TermMap": TermMap([(1.0, "float"), (1, "integer")]),
    "Pid": PID,
    "Reference": Reference(NODE, 7, (1, 2, 3)),
    "Port": Port(NODE, 5, 7),
    "Export": Export(Atom("lists"), Atom("sort"), 1),
    "Fun": Fun(b"p" + (60).to_bytes(4) + bytes(25) + b"w\1ma\0a\0" + encode(PID)[1:]),
    "NativeRecord": NativeRecord("shop", "point", {"x": 1}),
    "BitString": BitString(b"\xab\xe0", 3),
    "ImproperList": ImproperList((1,), Atom("tail")),
    "naive datetime": datetime(2026, 3, 29, 1, 30),
    "datetime in UTC": datetime(2026, 3, 29, 1, 30, 0, 250, UTC),
    "datetime with an offset": datetime(2026, 3, 29, tzinfo=timezone(timedelta(hours=-3))),
    "datetime in a zone": datetime(2020, 7, 1, tzinfo=ZoneInfo("Europe/Berlin")),
    "date": date(2026, 1, 31),
    "time": time(1, 2, 3, 120_000),
    "timedelta": timedelta(days=-14, microseconds=5),
    "Decimal": Decimal("-12.50"),
    "set": {"b", "a", 1},
    "frozenset": frozenset({"b", "a", 1}),
    "UUID": UUID(int=17),
    "numpy int": numpy.uint8(7),
    "numpy float": numpy.float32(0.5),
    "numpy bool": numpy.bool_(True),
    "numpy array": numpy.arange(4, dtype="<i2").reshape(2, 2),
    "dataclass": Order("tea"),
    "msgspec struct": Line("tea"),
    "named tuple": Point(1, 2),
    "Enum": Colour.RED,
    "IntEnum": Level.LOW,
    "StrEnum": Status.OPEN,
    "IntFlag": Right.READ | Right.WRITE,
    "registered dataclass": Parcel(500),
    "registered msgspec struct": Label("fragile"),
    "registered named tuple": Size(3),
    "registered pydantic model": Customer(name="Ann"),
    "registered class": Shelf(4),
    "registered Enum": Shape.ROUND,
    "registered IntEnum": Rank.FIRST,
    "registered StrEnum": Phase.DONE,
}


def vector(value):
    """A container may write its items in a form of its own, as a list does with small integers."""
    key = term_key(value)
    found = {
        "key": key_bytes(key).hex(),
        "hash in a map": f"{key_hash(key):016x}",
        "global name": table.digest(value).hex(),
        "digest": wire.digest(value).hex(),
        "digest in a list": wire.digest([value]).hex(),
        "digest in a tuple": wire.digest((value,)).hex(),
        "digest in a dict": wire.digest({"field": value}).hex(),
    }
    with suppress(TypeError):  # not hashable
        found["digest in a set"] = wire.digest({value}).hex()
    with suppress(ValueError):  # no key of an entity
        found["partition"] = Key(value).part
        found["digest of the row"] = wire.digest(Key(value).row()).hex()
        found["digest of a list's row"] = wire.digest(Key([value]).row()).hex()
    return found


@pytest.mark.parametrize("name", VALUES)
def test_the_bytes_of_a_key_and_its_digests_are_the_released_ones(name):
    assert vector(VALUES[name]) == json.loads(FILE.read_text("utf-8"))[name]


if __name__ == "__main__":
    vectors = {name: vector(value) for name, value in VALUES.items()} | json.loads(FILE.read_text("utf-8"))
    FILE.write_text(json.dumps(vectors, indent=1) + "\n")
